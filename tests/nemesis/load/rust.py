"""Two programs with the Rust client, which write to each other as those of the JavaScript library do, without clubs.

The client sends and receives over separate connections, so each program has two names in the history.
"""

import os
import subprocess
from pathlib import Path
from typing import Any

from tests.harness.tools import ROOT
from tests.nemesis.load.library import Clients, Traffic
from tests.nemesis.testbed.setups import Testbed

PROGRAM_VARIABLE = "NEMESIS_RUST_CLIENT"
NAMES = ("left", "right")
# The client has at most so many blobs in flight.
WINDOW = 256


def build_program() -> None:
    """Builds the program as the tests do, unless the variable names one, and leaves its path in that variable."""
    if PROGRAM_VARIABLE not in os.environ:
        subprocess.run(["cargo", "build", "--example=nemesis"], cwd=ROOT, check=True)
        folder = subprocess.check_output(["bash", "-c", ". scripts/tools/paths.sh && target_dir"], cwd=ROOT, text=True)
        os.environ[PROGRAM_VARIABLE] = str(Path(folder.strip()) / "debug/examples/nemesis")


class RustClients(Clients):
    def __init__(self, testbed: Testbed, traffic: Traffic) -> None:
        super().__init__(testbed, traffic)
        self._commands = {name: [os.environ[PROGRAM_VARIABLE]] for name in NAMES}
        self._rounds = 0
        directions = [(f"{sender} writer", f"{recipient} reader") for sender, recipient in (NAMES, NAMES[::-1])]
        self._facts = {"directions": directions, "window": WINDOW}

    def _note(self, name: str, event: dict[str, Any]) -> None:
        name = f"{name} {event.pop('role')}"
        if event["is"] == "stored":
            event["url"] = self._testbed.in_use[name].url
        super()._note(name, event)
