"""The Helm chart, with Helm 3 and 4 and a real API server."""
