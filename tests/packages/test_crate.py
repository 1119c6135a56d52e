"""The packed crate: all that compiling the relay needs, and little else."""

import subprocess
import unittest

from artefacts import SOURCES

NEEDED = {"Cargo.toml", "Cargo.lock", "LICENSE", "README.md", "build.rs"}
NEEDED_FOLDERS = {"src", "proto"}


def listed(*command: str) -> set[str]:
    done = subprocess.run(command, cwd=SOURCES, capture_output=True, text=True, check=True)
    return set(done.stdout.splitlines())


class Crate(unittest.TestCase):
    def setUp(self) -> None:
        self.files = listed("cargo", "package", "--list", "--allow-dirty")

    def test_nothing_is_missing(self) -> None:
        self.assertLessEqual(NEEDED | listed("git", "ls-files", *NEEDED_FOLDERS), self.files)

    def test_nothing_else_is_packed(self) -> None:
        added_by_cargo = {"Cargo.toml.orig", ".cargo_vcs_info.json"}
        other = {file for file in self.files if file.split("/")[0] not in NEEDED_FOLDERS}
        self.assertEqual(other - NEEDED - added_by_cargo, set())
