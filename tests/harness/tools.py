"""The programs that tests need. Each is fetched when a test first asks for it, and then kept for this machine."""

import shutil
import subprocess
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


@cache
def provided(script: str, *arguments: str) -> Path:
    """Runs a script of `scripts/`, such as `tools/nats.sh`, and returns the path that it prints."""
    return Path(subprocess.check_output([ROOT / "scripts" / script, *arguments], cwd=ROOT, text=True).strip())


def installed(program: str, package: str = "") -> str:
    """Returns the path of a program, after installing its Debian package if it is missing."""
    if not shutil.which(program):
        subprocess.run([ROOT / "deploy/debian/require.sh", package or program], check=True)
    return shutil.which(program) or program


def javascript(*folders: str) -> None:
    """Builds the JavaScript library, and installs the npm packages of these folders."""
    packages = [f"{folder}/node_modules/.package-lock.json" for folder in folders]
    subprocess.run(["make", "--silent", "library", *packages], cwd=ROOT, check=True)
