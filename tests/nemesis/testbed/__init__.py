"""Nodes in network namespaces, and the faults that hit them. Nothing here depends on the load or on the checks."""
