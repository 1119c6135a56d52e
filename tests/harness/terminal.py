"""Runs the manual's commands as a terminal does."""

import subprocess


def watched(block: str) -> str:
    """A script for Bash that goes on after a failed line of `block`, but then ends with a status other than 0."""
    script, command = "failed=0; trap failed=1 ERR\n", ""
    for line in block.splitlines():
        command += line + "\n"
        unfinished = subprocess.run(["bash", "-nc", command], capture_output=True, check=False, env={}).stderr
        if not unfinished and not line.endswith("\\"):
            # The trap misses a failure on the left of `&&`, so look at the status wherever a prompt would appear.
            script, command = f"{script}{command}failed=$(($? || failed))\n", ""
    return f"{script}{command}[ $failed = 0 ]"
