"""Times work that involves no node, to tell a busy machine from a slow relay."""

import os
import subprocess
import tempfile
import time
from pathlib import Path

from tests.soak.samples import REFERENCE
from tests.soak.traffic.visits import Traffic

PAUSE_SECONDS = 0.5
ROUND_TRIPS = 8


def run_reference(traffic: Traffic, folder: Path) -> None:
    """Like the life of a blob, the work consists of some hops between processes and a synced write."""
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as echo,
        tempfile.TemporaryFile(dir=folder, buffering=0) as file,
    ):
        assert echo.stdin and echo.stdout
        while not traffic.stop.wait(PAUSE_SECONDS):
            began = time.monotonic()
            for _ in range(ROUND_TRIPS):
                echo.stdin.write(b".")
                file.write(echo.stdout.read(1))
            os.fdatasync(file)
            traffic.tally.done(REFERENCE, time.monotonic() - began)
