"""Checks that the images and the packed crates get every file that compiling needs: `make sources`."""

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import inputs
from dockerfile import build_steps, rehearse
from inputs import ROOT
from packed import unpacked_crates
from report import Report

PACKED = {"Cargo.toml", "Cargo.toml.orig", ".cargo_vcs_info.json", "LICENSE", "README.md", "build.rs", "proto", "src"}


def _check_crates(report: Report, crates: dict[str, Path]) -> None:
    with report.check("each packed crate has its files and the licence"):
        for name, member in inputs.published().items():
            inputs.check(member, crates[name])
            assert (crates[name] / "LICENSE").exists(), f"type: ln -s ../../LICENSE {member}"
    with report.check("nothing else is packed"):
        others = [path for crate in crates.values() for path in crate.iterdir() if path.name not in PACKED]
        assert not others, others


def main() -> int:
    report, dockerfiles = Report(), inputs.repository_files("*Dockerfile")
    for name in dockerfiles:
        with report.check(f"each step of {name} has its files"), TemporaryDirectory() as folder:
            rehearse(ROOT / name, Path(folder))
    with report.check("the Dockerfiles share their layers up to the relay's sources"):
        stages = [build_steps(ROOT / name) for name in dockerfiles]
        beginnings = {tuple(steps[: steps.index("COPY . .")]) for steps in stages}
        assert len(beginnings) == 1, beginnings
    with TemporaryDirectory() as folder:
        # Writing a lock file for each crate would take a minute.
        _check_crates(report, unpacked_crates(Path(folder), "--exclude-lockfile"))
    print(report)
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main())
