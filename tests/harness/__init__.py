"""Nodes, PostgreSQL, certificates and fetched programs for all suites. `conftest.py` offers them as fixtures."""
