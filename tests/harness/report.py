"""One line for each check, and how many have passed."""

import time
from collections.abc import Iterator
from contextlib import contextmanager


class CheckError(Exception):
    """A check has failed."""


class Report:
    """Counts checks and prints what came of them."""

    def __init__(self) -> None:
        self.passed = 0
        self.failed = 0

    @contextmanager
    def check(self, name: str) -> Iterator[None]:
        """Passes if the block ends, and fails if it raises an error; the next check goes on."""
        began = time.monotonic()
        try:
            yield
        except Exception as error:
            self.failed += 1
            print(f"FAILED  {name}: {error}", flush=True)
        else:
            self.passed += 1
            print(f"ok  {name} ({time.monotonic() - began:.1f} s)", flush=True)

    def __str__(self) -> str:
        return f"{self.passed} passed, {self.failed} failed"
