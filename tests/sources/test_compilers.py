"""Plain cargo reports a missing compiler at the start of a build, and not when it reaches RocksDB."""

import os
import subprocess

import pytest

from tests.harness.tools import ROOT

# Runs a command for which the folders of LLVM are empty, and with them those of libclang's headers.
WITHOUT_LLVM = """
shopt -s nullglob
for folder in /usr/lib*/llvm*/ /usr/local/llvm*/; do mount -t tmpfs tmpfs "$folder"; done
exec "$@"
"""


def check_advice(packages, variables, command, folder):
    environment = {name: value for name, value in os.environ.items() if name not in ("RUSTC_WRAPPER", "LIBCLANG_PATH")}
    command = [*command, "--jobs=1", "--package=waystation", f"--target-dir={folder}"]
    ended = subprocess.run(command, cwd=ROOT, env=environment | variables, capture_output=True, text=True, check=False)
    assert ended.returncode != 0
    assert f"sudo apt-get install -y {packages}\n" in ended.stderr
    assert ended.stderr.count("Compiling ") < 10


@pytest.mark.parametrize(
    ("options", "missing", "packages"),
    [([], ["CXX"], "g++"), ([], ["CC"], "gcc libc6-dev"), (["--no-default-features"], ["CC", "CXX"], "gcc libc6-dev")],
)
def test_a_build_ends_among_the_first_crates_with_the_line_to_type(options, missing, packages, tmp_path):
    variables = dict.fromkeys(missing, "no-such-compiler") | {"LIBCLANG_PATH": str(tmp_path)}
    check_advice(packages, variables, ["cargo", "build", *options], tmp_path)


def test_so_does_a_build_without_libclang(tmp_path):
    hidden = ["unshare", "--mount", "--map-root-user", "bash", "-ec", WITHOUT_LLVM, "hidden"]
    check_advice("libclang-dev", {}, [*hidden, "cargo", "build"], tmp_path)
