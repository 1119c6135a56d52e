"""The Debian package on clean machines, and the files for Fly.io and Railway."""
