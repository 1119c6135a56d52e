"""Lets a failed expectation show the titles that differ."""

import pytest

pytest.register_assert_rewrite("tests.nemesis.histories")
