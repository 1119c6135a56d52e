"""Checks, without compiling, that a folder has all that `cargo build` reads: `inputs.py FOLDER`."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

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


def _inputs() -> Iterator[Path]:
    # Any string in the build script that names a file or a folder counts as its input.
    named = POSSIBLE_PATH.findall((ROOT / "build.rs").read_text())
    for name in repository_files("Cargo.lock", "build.rs", "src/*.rs", *named):
        yield (file := ROOT / name)
        if file.suffix == ".rs" and not FILE_OF_TESTS.search(name):
            code = INLINE_TESTS.sub("", file.read_text())
            yield from (file.parent / path for path in BESIDE_THE_FILE.findall(code))
            yield from (ROOT / path for path in BESIDE_THE_MANIFEST.findall(code))


def check(folder: Path) -> None:
    needed = {file.resolve().relative_to(ROOT) for file in _inputs()}
    missing = sorted(str(file) for file in needed if not (folder / file).exists())
    assert not missing, f"the compiler would miss {', '.join(missing)}"
    # Like a build, and unlike `cargo metadata`, this refuses a manifest whose targets cannot be found.
    subprocess.run(["cargo", "fetch", "--locked", "--target", "host-tuple"], cwd=folder, check=True)


if __name__ == "__main__":
    check(Path(sys.argv[1]))
