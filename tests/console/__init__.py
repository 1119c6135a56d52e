"""Chromium watches two regions in the console, a cluster that gets sick, and one on two databases: `make console`."""
