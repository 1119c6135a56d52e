"""The files that scripts/packages.sh has built for the tests."""

import functools
import os
import subprocess
import tempfile

SOURCES = os.path.realpath(f"{os.path.dirname(__file__)}/../..")
PACKAGE = os.path.realpath(os.environ["PACKAGE"])
DEBIAN = os.path.realpath(os.environ["DEBIAN"])
DEBIAN_WITH_POSTGRES = os.path.realpath(os.environ["DEBIAN_WITH_POSTGRES"])

_folder = tempfile.TemporaryDirectory(prefix="waystation-packages-")


@functools.cache
def unpacked() -> str:
    """A folder with the package's files."""
    folder = f"{_folder.name}/unpacked"
    subprocess.run(["dpkg-deb", "--extract", PACKAGE, folder], check=True)
    return folder


@functools.cache
def next_version() -> str:
    """The same package with a later version."""
    folder, package = f"{_folder.name}/next", f"{_folder.name}/next.deb"
    subprocess.run(["dpkg-deb", "--raw-extract", PACKAGE, folder], check=True)
    subprocess.run(["sed", "--in-place", "s/^Version: .*/&+next/", f"{folder}/DEBIAN/control"], check=True)
    subprocess.run(["dpkg-deb", "--build", "-Znone", folder, package], check=True, stdout=subprocess.DEVNULL)
    return package


def relay(*arguments: str, environment: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Runs the packed binary on this machine, with no environment but the given one."""
    command = [f"{unpacked()}/usr/bin/waystation", *arguments]
    return subprocess.run(command, env=environment or {}, capture_output=True, text=True, timeout=60)
