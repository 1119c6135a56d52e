"""The images and the Compose cluster, on a real Docker Engine."""
