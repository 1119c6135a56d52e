"""The published members of the workspace, as `cargo package` packs them."""

import subprocess
from pathlib import Path

from tests.sources.inputs import ROOT, published


def unpacked_crates(folder: Path, *options: str) -> dict[str, Path]:
    """Packs the members with these options, unpacks them side by side, and returns their folders by name."""
    command = ["cargo", "package", "--quiet", "--locked", "--no-verify", "--allow-dirty", f"--target-dir={folder}"]
    subprocess.run([*command, *options, *(f"--package={name}" for name in published())], cwd=ROOT, check=True)
    for crate in folder.glob("package/*.crate"):
        # Packed files have a fixed date, at which cargo would take an earlier build for up to date.
        subprocess.run(["tar", "--extract", "--touch", "--file", crate], cwd=folder, check=True)
    return {name: next(folder.glob(f"{name}-[0-9]*")) for name in published()}
