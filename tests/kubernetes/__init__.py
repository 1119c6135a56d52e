"""The chart's README on a real cluster, inside which scripts/kubernetes.sh runs these tests."""
