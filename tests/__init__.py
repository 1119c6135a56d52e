"""The Python suites. tests/README.md lists them, and `harness` has what they share."""
