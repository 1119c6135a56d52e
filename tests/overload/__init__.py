"""A benchmark of the relay and NATS beyond their capacity."""
