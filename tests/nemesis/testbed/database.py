"""A PostgreSQL server on a machine of its own, so that faults can cut nodes from it."""

import os
import pwd
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from testbed.network import SUBNET, Machine
from testbed.system import ENVIRONMENT, comes_true, run


class Database:
    """A server whose files outlive its processes. A node uses it if it has these `settings`."""

    def __init__(self, programs: Path, machine: Machine, folder: Path, log: Path) -> None:
        self.name, self.ip = machine.name, machine.ip
        self._url = f"postgres://relay@{self.ip}/postgres"
        self.settings = {"RELAY_STORAGE_BACKEND": "postgres", "RELAY_POSTGRES_URL": self._url}
        self._dump, self._was_emptied = folder / "old.dump", False
        self._programs, self._machine, self._log = programs, machine, log
        self._server: subprocess.Popen[bytes] | None = None
        as_user, data = _give_to_ordinary_user(folder), folder / "data"
        run(*as_user, programs / "initdb", "-D", data, "--username=relay", "--auth=trust", "--no-sync", "--no-locale")
        with (data / "pg_hba.conf").open("a") as access:
            access.write(f"host all relay {SUBNET}.0/24 trust\n")
        # The server keeps the connections of nodes that were killed during a cut.
        options = [f"--listen_addresses={self.ip}", "--unix_socket_directories=", "--max_connections=400"]
        self._command = [*machine.inside, *as_user, programs / "postgres", "-D", data, *options]

    def __repr__(self) -> str:
        return self.name

    def start(self) -> None:
        with self._log.open("ab") as log:
            self._server = subprocess.Popen(self._command, cwd="/", env=ENVIRONMENT, stdout=log, stderr=log)
        if not comes_true(lambda: _is_ready(self._programs, self._machine), 60):
            raise RuntimeError(f"PostgreSQL did not start:\n{self._log.read_text()}")

    def crash(self) -> None:
        """Ends the server without a checkpoint, so that its next start replays the WAL."""
        if self._server:
            self._server.send_signal(signal.SIGQUIT)
            self._server.wait()

    def back_up(self) -> None:
        run(self._programs / "pg_dump", "--format=custom", "--schema=waystation", f"--file={self._dump}", self._url)

    def restore(self, binary: Path) -> None:
        """Nodes that have used another store since the dump accept this one only if it is reassigned."""
        self._end_sessions()
        options = ["--clean", "--if-exists", "--no-owner", "--no-privileges", "--single-transaction"]
        run(self._programs / "pg_restore", *options, f"--dbname={self._url}", self._dump)
        self._apply_schema(binary, *(["--reassign"] if self._was_emptied else []))
        self._was_emptied = False

    def empty(self, binary: Path) -> None:
        self._end_sessions()
        self._execute("DROP SCHEMA waystation CASCADE;")
        self._apply_schema(binary, "--reassign")
        self._was_emptied = True

    def _end_sessions(self) -> None:
        """The session of a node that was killed during a cut may still hold locks."""
        others = "client_addr IS NOT NULL AND pid <> pg_backend_pid()"
        self._execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others};")

    def _apply_schema(self, binary: Path, *options: str) -> None:
        command = [str(binary), "postgres-schema", "--role", "relay", *options]
        self._execute(subprocess.check_output(command, env=ENVIRONMENT, text=True))

    def _execute(self, sql: str) -> None:
        run(self._programs / "psql", "-v", "ON_ERROR_STOP=1", self._url, lines=["SET client_min_messages=error;", sql])


@contextmanager
def running_database(programs: Path, machine: Machine, log: Path) -> Iterator[Database]:
    """Runs a server until the `with` block ends."""
    with tempfile.TemporaryDirectory(prefix="waystation-nemesis-database-") as folder:
        database = Database(programs, machine, Path(folder), log)
        try:
            database.start()
            yield database
        finally:
            database.crash()


def _give_to_ordinary_user(folder):
    """Returns the start of a command that runs as the folder's owner. PostgreSQL refuses to run as root."""
    nobody = pwd.getpwnam("nobody")
    is_only_user = Path("/proc/self/uid_map").read_text().split()[2:] == ["1"]
    if is_only_user:
        return ["unshare", f"--map-user={nobody.pw_uid}", f"--map-group={nobody.pw_gid}"]
    os.chown(folder, nobody.pw_uid, nobody.pw_gid)
    return ["setpriv", f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"]


def _is_ready(programs, machine):
    command = [programs / "pg_isready", "--quiet", f"--host={machine.ip}", "--username=relay", "--dbname=postgres"]
    return subprocess.run(command, env=ENVIRONMENT, check=False).returncode == 0
