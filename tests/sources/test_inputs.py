"""The images and the packed crates get every file that compiling needs."""

import pytest

from tests.sources import inputs
from tests.sources.dockerfile import build_steps, rehearse
from tests.sources.inputs import ROOT
from tests.sources.packed import unpacked_crates

DOCKERFILES = inputs.repository_files("*Dockerfile")
SOURCES = {"build.rs", "examples", "proto", "src"}
PACKED = {"Cargo.toml", "Cargo.toml.orig", ".cargo_vcs_info.json", "LICENSE", "README.md", *SOURCES}


@pytest.fixture(scope="module")
def crates(module_path):
    # Writing a lock file for each crate would take a minute.
    return unpacked_crates(module_path, "--exclude-lockfile")


@pytest.mark.parametrize("dockerfile", DOCKERFILES)
def test_each_step_has_its_files(dockerfile, tmp_path):
    rehearse(ROOT / dockerfile, tmp_path)


def test_the_dockerfiles_share_their_layers_up_to_the_relays_sources():
    stages = [build_steps(ROOT / name) for name in DOCKERFILES]
    assert len({tuple(steps[: steps.index("COPY . .")]) for steps in stages}) == 1


def test_each_packed_crate_has_its_files_and_the_licence(crates):
    for name, member in inputs.published().items():
        inputs.check(member, crates[name])
        assert (crates[name] / "LICENSE").exists(), f"type: ln -s ../../LICENSE {member}"


def test_nothing_else_is_packed(crates):
    assert not [path for crate in crates.values() for path in crate.iterdir() if path.name not in PACKED]
