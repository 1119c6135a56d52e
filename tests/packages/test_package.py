"""The package as Debian's own tools see it."""

import re
import subprocess
from pathlib import Path

from tests.harness.tools import ROOT

UNIT = ROOT / "deploy/systemd/waystation.service"
# In tenths, of 10.0 for a service that may do everything.
MOST_EXPOSED = 15


def output(*command: str | Path) -> str:
    return subprocess.run(command, check=False, capture_output=True, text=True).stdout


def test_lintian_has_nothing_to_say(package):
    assert output("lintian", "--allow-root", "--pedantic", package) == ""


def test_it_depends_on_the_libraries_of_the_binary(package):
    assert re.search(r"libc6 \(>= .*libstdc\+\+6", output("dpkg-deb", "--field", package, "Depends"))


def test_the_service_is_confined():
    analysis = ["systemd-analyze", "security", "--offline=true", f"--threshold={MOST_EXPOSED}", UNIT]
    done = subprocess.run(analysis, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_relay_has_drained_before_systemd_kills_it(relay):
    killed_after = re.search(r"^TimeoutStopSec=(\d+)$", UNIT.read_text(), re.MULTILINE)
    drains_for = re.search(r"`RELAY_DRAIN_TIMEOUT_SECS` \| `(\d+)`", relay("settings").stdout)
    assert int(drains_for[1]) < int(killed_after[1])
