"""Waiting for a condition, never for a time to pass."""

import time
from collections.abc import Callable
from typing import TypeVar

Found = TypeVar("Found")

POLL_SECONDS = 0.1


def until(what: str, condition: Callable[[], Found], seconds: float = 30) -> Found:
    """Returns what `condition` gives once that is true. An `OSError`, such as a refused connection, means not yet."""
    deadline = time.monotonic() + seconds
    last: OSError | None = None
    while time.monotonic() < deadline:
        try:
            if found := condition():
                return found
        except OSError as error:
            last = error
        time.sleep(POLL_SECONDS)
    raise TimeoutError(f"not within {seconds:g} s: {what}") from last
