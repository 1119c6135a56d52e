"""`cargo install` outside a clone, where cargo reads no .cargo/config.toml."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.harness.tools import provided
from tests.sources.packed import committed_copy, unpacked_crates


def _from_git(folder: Path) -> list[str]:
    return ["--git", committed_copy(folder).as_uri()]


def _from_crates(folder: Path) -> list[str]:
    """Returns the options that install the packed root, with the packed members in place of a registry's."""
    crates = unpacked_crates(folder)
    root = crates.pop("waystation")
    return [f"--path={root}", *(f'--config=patch.crates-io.{name}.path="{path}"' for name, path in crates.items())]


@pytest.fixture(scope="module")
def environment(module_path):
    # All installations share their dependencies. RocksDB's own crate would take half an hour, so they get the clone's.
    rocksdb = {"ROCKSDB_LIB_DIR": str(provided("tools/rocksdb.sh")), "ROCKSDB_STATIC": "1"}
    yield os.environ | rocksdb | {"CARGO_TARGET_DIR": str(module_path / "target"), "CARGO_INCREMENTAL": "0"}
    shutil.rmtree(module_path)


@pytest.mark.parametrize("origin", [_from_git, _from_crates])
def test_the_installed_relay_and_small_client_carry_a_message(origin, environment, carry_message, tmp_path):
    # Optimisation changes nothing about the files and crates that an installation needs.
    command = ["cargo", "install", "--locked", "--debug", *origin(tmp_path / "source")]
    for options in ["--root=client", "--no-default-features"], ["--root=relay"]:
        subprocess.run([*command, *options], cwd=tmp_path, env=environment, check=True)
    carry_message(tmp_path / "relay/bin/waystation", tmp_path / "client/bin/waystation")
