"""A benchmark of restarts, erasures and pushes on stores with many users."""
