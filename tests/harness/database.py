"""A PostgreSQL server on a free port, with its files in a folder of its own."""

import os
import pwd
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.ports import free_ports
from tests.harness.tools import provided

TIMEOUT_SECONDS = 120


class Database:
    """A server whose files are in `folder`.

    It asks for no password, so `host` must be loopback or an address in a network namespace of the test.
    """

    def __init__(self, folder: Path, host: str) -> None:
        self._host = host
        self._programs = provided("tools/postgres-programs.sh")
        self._data = folder / "data"
        self._folder = folder
        self._port = free_ports(1)[0]
        # PostgreSQL refuses to run as root.
        self._user = pwd.getpwnam("nobody").pw_uid if os.geteuid() == 0 else None
        self.url = f"postgres://relay@{host}:{self._port}/postgres"

    def start(self) -> None:
        """Makes the server's files, and waits until it takes connections."""
        if self._user is not None:
            os.chown(self._folder, self._user, -1)
        self._run("initdb", "--username=relay", "--auth=trust", "--no-sync", "--no-locale")
        with (self._data / "pg_hba.conf").open("a") as access:
            access.write("host all relay all trust\n")
        options = f"-c port={self._port} -c listen_addresses={self._host} -c unix_socket_directories="
        self._run("pg_ctl", "start", f"--log={self._folder / 'log'}", f"--options={options}")

    def stop(self) -> None:
        """Ends the server as a crash would, if it runs."""
        if (self._data / "postmaster.pid").exists():
            self._run("pg_ctl", "stop", "--mode=immediate")

    def _run(self, program: str, *arguments: str) -> None:
        command = [self._programs / program, f"--pgdata={self._data}", *arguments]
        context = {"user": self._user, "cwd": self._folder, "env": {}}
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, **context)
        if done.returncode != 0:
            raise RuntimeError(f"{program} ended with {done.returncode}:\n{done.stdout}{done.stderr}")


@contextmanager
def running_database(host: str = "127.0.0.1") -> Iterator[Database]:
    """Runs a server until the `with` block ends."""
    with tempfile.TemporaryDirectory(prefix="waystation-database-") as folder:
        database = Database(Path(folder), host)
        try:
            database.start()
            yield database
        finally:
            database.stop()
