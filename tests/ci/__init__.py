"""Tests of `.ci/run` itself."""
