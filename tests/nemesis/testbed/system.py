"""Running the system's programs, and waiting for their effects."""

import os
import subprocess
import time

# No setting of the caller reaches a node by accident.
ENVIRONMENT = {"PATH": os.environ.get("PATH", "/usr/bin:/bin") + ":/usr/sbin:/sbin", "HOME": "/tmp", "LANG": "C.UTF-8"}
POLL_SECONDS = 0.2


def run(*command, lines=()):
    """Runs a program with `lines` as its input, and raises if it fails."""
    text = "".join(line + "\n" for line in lines)
    subprocess.run(command, input=text, text=True, check=True, env=ENVIRONMENT, stdout=subprocess.DEVNULL, cwd="/")


def comes_true(condition, seconds):
    """Waits for a condition, and returns whether it was met in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_SECONDS)
    return True
