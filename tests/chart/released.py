"""The chart of the last release, which the tests upgrade."""

import subprocess
from pathlib import Path

from tests.harness.tools import ROOT


def chart(folder: Path) -> Path:
    """Unpacks the chart from the git history into `folder`, and returns its path."""
    commit = subprocess.check_output([ROOT / "scripts/with-release.sh", "--commit"], text=True).strip()
    archive = subprocess.check_output(["git", "archive", commit, "helm"], cwd=ROOT)
    subprocess.run(["tar", "--extract"], input=archive, cwd=folder, check=True)
    return folder / "helm/waystation"
