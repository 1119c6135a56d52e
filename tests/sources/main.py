"""Checks that the images and the packed crate get every file that compiling needs: `make sources`."""

import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import inputs
from dockerfile import build_steps, rehearse
from inputs import ROOT
from report import Report


def _unpacked_crate(folder: Path) -> Path:
    options = ["--quiet", "--locked", "--no-verify", "--allow-dirty", f"--target-dir={folder}"]
    subprocess.run(["cargo", "package", *options], cwd=ROOT, check=True)
    [crate] = folder.glob("package/*.crate")
    subprocess.run(["tar", "--extract", "--file", crate], cwd=folder, check=True)
    return folder / crate.stem


def main() -> int:
    report, dockerfiles = Report(), inputs.repository_files("*Dockerfile")
    for name in dockerfiles:
        with report.check(f"each step of {name} has its files"), TemporaryDirectory() as folder:
            rehearse(ROOT / name, Path(folder))
    with report.check("the Dockerfiles share their layers up to the relay's sources"):
        stages = [build_steps(ROOT / name) for name in dockerfiles]
        beginnings = {tuple(steps[: steps.index("COPY . .")]) for steps in stages}
        assert len(beginnings) == 1, beginnings
    with report.check("the packed crate has its files"), TemporaryDirectory() as folder:
        inputs.check(_unpacked_crate(Path(folder)))
    print(report)
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main())
