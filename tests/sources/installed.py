"""Installs the relay and the small client outside the clone, from git and from the packed crates, and sends a message.

Run it through scripts/prepare.sh. Its arguments go to `cargo install`, such as `--debug`.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from inputs import ROOT
from packed import unpacked_crates
from report import Report
from small_client import carry_message


def _from_git(folder: Path) -> list[str]:
    """Commits the working tree to a new repository, and returns the options that install from it."""
    subprocess.run([ROOT / "scripts/tools/copy-tree.sh", folder], check=True)
    git = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "commit.gpgSign=false"]
    for command in ["init", "--quiet"], ["add", "--all"], ["commit", "--quiet", "--message=Test"]:
        subprocess.run([*git, *command], cwd=folder, check=True)
    return ["--git", folder.as_uri()]


def _from_crates(folder: Path) -> list[str]:
    """Returns the options that install the packed root, with the packed members in place of a registry's."""
    crates = unpacked_crates(folder)
    root = crates.pop("waystation")
    return [f"--path={root}", *(f'--config=patch.crates-io.{name}.path="{path}"' for name, path in crates.items())]


def _install(root: Path, *options: str) -> Path:
    # All installations share the compiled dependencies with the clone, but leave its binary alone.
    folders = {"CARGO_BUILD_BUILD_DIR": os.environ["CARGO_TARGET_DIR"], "CARGO_TARGET_DIR": str(root / "target")}
    command = ["cargo", "install", "--locked", f"--root={root}", *options, *sys.argv[1:]]
    subprocess.run(command, cwd=root.parent, env=os.environ | folders | {"CARGO_INCREMENTAL": "0"}, check=True)
    return root / "bin/waystation"


def main() -> int:
    # With a new path in each run, cargo would keep yet another build of every member.
    report, folder = Report(), Path(os.environ["WAYSTATION_CACHE"]) / "installed"
    for origin, prepare in ("a git URL", _from_git), ("the packed crates", _from_crates):
        shutil.rmtree(folder, ignore_errors=True)
        with report.check(f"the relay and the small client from {origin} carry a message"):
            options = prepare(folder / "source")
            client = _install(folder / "client", *options, "--no-default-features")
            carry_message(_install(folder / "relay", *options), client, folder)
    shutil.rmtree(folder, ignore_errors=True)
    print(report)
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main())
