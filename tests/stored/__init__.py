"""Data that releases wrote, and the program that has a release write some of it."""
