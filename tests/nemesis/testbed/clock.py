"""A wrong wall clock for one node."""

from pathlib import Path

from tests.nemesis.testbed.system import run


def skewed_clock(seconds, folder):
    """Compiles `clock.c`, and returns the environment of a process whose clock is so many seconds ahead."""
    source, library = Path(__file__).resolve().with_suffix(".c"), folder / "clock.so"
    run("cc", "-shared", "-fPIC", "-O1", f"-DSKEW_SECONDS={seconds}", "-o", library, source, "-ldl")
    return {"LD_PRELOAD": str(library)}
