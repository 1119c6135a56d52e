"""The sources as others get them: from git, or as `cargo package` packs the published members."""

import subprocess
from pathlib import Path

from tests.sources.inputs import ROOT, published


def committed_copy(folder: Path) -> Path:
    """Commits the working tree to a new repository in this folder, and returns the folder."""
    subprocess.run([ROOT / "scripts/tools/copy-tree.sh", folder], check=True)
    git = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "commit.gpgSign=false"]
    for command in ["init", "--quiet"], ["add", "--all"], ["commit", "--quiet", "--message=Test"]:
        subprocess.run([*git, *command], cwd=folder, check=True)
    return folder


def unpacked_crates(folder: Path, *options: str) -> dict[str, Path]:
    """Packs the members with these options, unpacks them side by side, and returns their folders by name."""
    command = ["cargo", "package", "--quiet", "--locked", "--no-verify", "--allow-dirty", f"--target-dir={folder}"]
    subprocess.run([*command, *options, *(f"--package={name}" for name in published())], cwd=ROOT, check=True)
    for crate in folder.glob("package/*.crate"):
        # Packed files have a fixed date, at which cargo would take an earlier build for up to date.
        subprocess.run(["tar", "--extract", "--touch", "--file", crate], cwd=folder, check=True)
    return {name: next(folder.glob(f"{name}-[0-9]*")) for name in published()}
