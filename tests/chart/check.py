"""A check: a name, and a function that raises an exception if something is wrong."""

from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class Check:
    name: str
    run: Callable[[], None]
