"""The earlier releases whose charts the tests upgrade. As a program, this prints their versions."""

import os
import re
import subprocess
from pathlib import Path

from tests.harness.tools import ROOT

COMMITS = dict(re.findall(r"^\| (\d\S*) \| `(\w+)`", (ROOT / "docs/upgrades.md").read_text(), re.MULTILINE))
LAST = next(iter(COMMITS))
# This chart makes its secrets without a Job, and its nodes do not evacuate themselves.
OLDER = "0.3.0"
VERSIONS = os.environ.get("RELEASE", "").split() or [LAST, OLDER]


def chart(version: str, folder: Path) -> Path:
    """Unpacks the chart of a release from the git history into `folder`, and returns its path."""
    archive = subprocess.check_output(["git", "archive", COMMITS[version], "helm"], cwd=ROOT)
    subprocess.run(["tar", "--extract"], input=archive, cwd=folder, check=True)
    return folder / "helm/waystation"


if __name__ == "__main__":
    print(*VERSIONS)
