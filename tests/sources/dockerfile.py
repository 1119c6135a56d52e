"""Rehearses the stages `manifests` and `build` of a Dockerfile in a folder, without an engine.

Each step sees only the files that have been copied before it. The scripts really run, but cargo compiles nothing.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path

from tests.sources.inputs import ROOT, repository_files

STAND_INS = Path(__file__).resolve().with_name("stand-ins")


def build_steps(dockerfile: Path) -> list[str]:
    text = dockerfile.read_text().replace("\\\n", "")
    stages = [text.split(f" AS {name}\n")[1].split("\nFROM ")[0] for name in ("manifests", "build")]
    return [line for stage in stages for line in stage.splitlines() if line and not line.startswith("#")]


def rehearse(dockerfile: Path, root: Path) -> None:
    """Runs the steps with `root` in place of the image's root folder."""
    context, folder = _context(), root
    # A step calls `cargo clean`, which must not reach the folders that the user has chosen for builds.
    environment = os.environ | dict.fromkeys(["CARGO_TARGET_DIR", "CARGO_BUILD_BUILD_DIR"], "target")
    # With LIBCLANG_PATH, prepare.sh installs no libclang.
    environment |= {"PATH": f"{STAND_INS}:{os.environ['PATH']}", "LIBCLANG_PATH": str(root)}
    for step in build_steps(dockerfile):
        moved = re.sub(r"(?<=[ =])/", f"{root}/", re.sub(r" --mount=type=cache\S*", "", step))
        match moved.split():
            case ["ENV", *pairs]:
                environment |= dict(pair.split("=", 1) for pair in pairs)
            case ["WORKDIR", path]:
                folder /= path
            case ["COPY", "--from=manifests", source, destination]:
                shutil.copytree(source, folder / destination, dirs_exist_ok=True)
            case ["COPY", *sources, destination]:
                for source in sources:
                    _copy(context, source, folder / destination)
            # Other commands, such as apt-get, would change this machine.
            case ["RUN", program, *_] if program.startswith(("scripts/", "cargo")):
                (root / "usr/local/bin").mkdir(parents=True, exist_ok=True)
                command = ["sh", "-c", moved.removeprefix("RUN ")]
                done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
                assert done.returncode == 0, f"{step}\n{done.stderr}"
            case _:
                raise AssertionError(f"{__file__} cannot rehearse this step: {step}")
    for path in re.findall(r"^COPY --from=build /(\S+)", dockerfile.read_text(), re.MULTILINE):
        assert (root / path).exists(), f"no step has made /{path}"
    archives = list(root.rglob("librocksdb.a"))
    assert len(archives) == 1, f"RocksDB is compiled {len(archives)} times"


def _context() -> list[Path]:
    first, *others = re.findall(r"^[^#\n].*", (ROOT / ".dockerignore").read_text(), re.MULTILINE)
    is_plain = first == "*" and all(re.fullmatch(r"![\w./-]+", line) for line in others)
    assert is_plain, "this check needs a .dockerignore that leaves out `*`, and then admits paths without wildcards"
    return [Path(file) for file in repository_files(*(line.removeprefix("!") for line in others))]


def _copy(context: list[Path], source: str, destination: Path) -> None:
    files = [file for file in context if file.is_relative_to(source)]
    assert files, f"the context has no {source}"
    for file in files:
        copy = destination / (file.name if file == Path(source) else file.relative_to(source))
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.unlink(missing_ok=True)
        shutil.copy(ROOT / file, copy, follow_symlinks=False)
