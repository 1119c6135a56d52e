"""Nodes under partitions and crashes, and a checker of what their clients saw."""
