"""Checks, without compiling, that a folder has all that `cargo build -p PACKAGE` reads: `inputs.py FOLDER PACKAGE`."""

import os
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
BESIDE_THE_FILE = re.compile(r'(?:include(?:_str|_bytes)?!\(|#\[path =)\s*"([^"]+)"')
BESIDE_THE_MANIFEST = re.compile(r'env!\("CARGO_MANIFEST_DIR"\),\s*"/([^"]+)"')
FILE_OF_TESTS = re.compile(r"[/_]tests[/.]")
INLINE_TESTS = re.compile(r"^#\[cfg\(test\)\]\nmod \w+ \{$.*?^\}$", re.MULTILINE | re.DOTALL)
POSSIBLE_PATH = re.compile(r'["=](\.?\w[\w./-]*)(?=")')


def repository_files(*paths: str) -> list[str]:
    """Lists the files at or below these paths that git does not ignore."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "--", *paths]
    files = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return [file for file in files if (ROOT / file).exists()]


def manifest(package: Path) -> dict[str, Any]:
    return tomllib.loads((package / "Cargo.toml").read_text())


def published() -> dict[str, Path]:
    """Returns the folders of the workspace's published packages, by name."""
    packages = {folder: manifest(folder)["package"] for folder in [ROOT, *ROOT.glob("crates/*/")]}
    return {package["name"]: folder for folder, package in packages.items() if package.get("publish", True)}


def _inputs(package: Path) -> Iterator[Path]:
    if (script := package / "build.rs").exists():
        yield script
        # Any string in the build script that names a file or a folder counts as its input.
        for name in POSSIBLE_PATH.findall(script.read_text()):
            yield from (path for path in [package / name, *(package / name).rglob("*")] if path.is_file())
    for name in repository_files(f"{package}/src/*.rs"):
        yield (file := ROOT / name)
        if not FILE_OF_TESTS.search(name):
            code = INLINE_TESTS.sub("", file.read_text())
            yield from (file.parent / path for path in BESIDE_THE_FILE.findall(code))
            yield from (package / path for path in BESIDE_THE_MANIFEST.findall(code))


def check(package: Path, copy: Path) -> None:
    needed = {os.path.relpath(file, package) for file in _inputs(package)}
    missing = sorted(file for file in needed if not (copy / file).exists())
    assert not missing, f"in {copy.name}, the compiler would miss {', '.join(missing)}"


if __name__ == "__main__":
    for member in published().values() if sys.argv[2] == "waystation" else [published()[sys.argv[2]]]:
        check(member, Path(sys.argv[1]).resolve() / member.relative_to(ROOT))
    # Like a build, and unlike `cargo metadata`, this refuses a manifest whose targets cannot be found.
    subprocess.run(["cargo", "fetch", "--locked", "--target", "host-tuple"], cwd=sys.argv[1], check=True)
