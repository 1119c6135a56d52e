"""Plain cargo reports a missing compiler at the start of a build, and not when it reaches RocksDB."""

import os
import subprocess

import pytest

from tests.harness.tools import ROOT


@pytest.mark.parametrize(
    ("options", "missing", "packages"),
    [([], ["CXX"], "g++"), ([], ["CC"], "gcc libc6-dev"), (["--no-default-features"], ["CC", "CXX"], "gcc libc6-dev")],
)
def test_a_build_ends_among_the_first_crates_with_the_line_to_type(options, missing, packages, tmp_path):
    environment = os.environ | dict.fromkeys(missing, "no-such-compiler") | {"LIBCLANG_PATH": str(tmp_path)}
    environment.pop("RUSTC_WRAPPER", None)
    command = ["cargo", "build", "--jobs=1", "--package=waystation", f"--target-dir={tmp_path}", *options]
    ended = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert ended.returncode != 0
    assert f"sudo apt-get install -y {packages}\n" in ended.stderr
    assert ended.stderr.count("Compiling ") < 10
