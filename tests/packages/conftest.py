"""Builds the package of the relay that BINARY names, or else of one that is compiled for speed."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness.tools import ROOT
from tests.packages.machine import Machine, clean_debian

# sudo has a PATH of its own, without cargo, and what root compiled would be in the way of whoever has cloned this.
NOT_ROOT = """only root can start a machine; type:
  make build && sudo --preserve-env=HOME env "PATH=$PATH" BINARY=target/release/waystation \\
    scripts/python.sh -B -m pytest -p no:cacheprovider tests/packages"""


@pytest.fixture(scope="session", autouse=True)
def debian_tools():
    if os.geteuid() != 0:
        pytest.exit(NOT_ROOT)
    subprocess.run([ROOT / "deploy/debian/require.sh", "iproute2", "lintian", "systemd-container"], check=True)


@pytest.fixture(scope="session")
def package(tmp_path_factory):
    # Most of the time would go to compressing a package that nobody keeps.
    command = ["env", "DPKG_DEB_COMPRESSOR_LEVEL=0", ROOT / "scripts/deb.sh", tmp_path_factory.mktemp("package")]
    return Path(subprocess.check_output(command, text=True).strip())


@pytest.fixture(scope="session")
def unpacked(package):
    """A folder with the package's files."""
    folder = package.with_name("unpacked")
    subprocess.run(["dpkg-deb", "--extract", package, folder], check=True)
    return folder


@pytest.fixture
def relay(unpacked):
    """A function that runs the packed binary on this machine, with no environment but the given one."""

    def run(*arguments, environment=None):
        command = [unpacked / "usr/bin/waystation", *arguments]
        return subprocess.run(command, env=environment or {}, check=False, capture_output=True, text=True, timeout=60)

    return run


@pytest.fixture
def boot(package):
    """A function that boots a machine with these further packages of Debian. It sees `deploy/` and the package's folder."""
    with ExitStack() as running:

        def start(*further):
            machine = Machine(clean_debian(*further), [package.parent, ROOT / "deploy"])
            running.callback(machine.stop)
            return machine

        yield start
