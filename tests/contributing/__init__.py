"""The walkthrough of CONTRIBUTING.md: `make contributing`."""
