"""The alert rules and the Grafana boards: `make boards`."""
