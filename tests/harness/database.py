"""A PostgreSQL server on a free port, with its files in a folder of its own."""

import os
import pwd
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.harness.ports import free_ports
from tests.harness.tools import provided

TIMEOUT_SECONDS = 120


class Database:
    """A server whose files are in `folder`. A node uses it if it has these `settings`.

    It asks for no password, so `host` must be loopback or an address in a network namespace of the test.
    Its programs run under `prefix`, which may enter that namespace.
    """

    def __init__(self, folder: Path, host: str, prefix: Sequence[str] = ()) -> None:
        self._host = host
        self._programs = provided("tools/postgres-programs.sh")
        self._data = folder / "data"
        self._folder = folder
        self._port = free_ports(1)[0]
        self._prefix = [*prefix, *_give_to_ordinary_user(folder)]
        self.log = folder / "log"
        self.url = f"postgres://relay@{host}:{self._port}/postgres"
        self.settings = {"RELAY_STORAGE_BACKEND": "postgres", "RELAY_POSTGRES_URL": self.url}

    def start(self) -> None:
        """Makes the server's files unless it has run before, and waits until it takes connections."""
        if not self._data.exists():
            self._run("initdb", "--username=relay", "--auth=trust", "--no-sync", "--no-locale")
            with (self._data / "pg_hba.conf").open("a") as access:
                access.write("host all relay all trust\n")
        options = f"-c port={self._port} -c listen_addresses={self._host} -c unix_socket_directories="
        # The server keeps the connections of nodes that were killed during a cut.
        self._run("pg_ctl", "start", f"--log={self.log}", f"--options={options} -c max_connections=400")

    def stop(self) -> None:
        """Ends the server as a crash would, if it runs."""
        if (self._data / "postmaster.pid").exists():
            self._run("pg_ctl", "stop", "--mode=immediate")

    def process_ids(self) -> list[int]:
        """The ids of the server's main process and of its children."""
        main = int((self._data / "postmaster.pid").read_text().split()[0])
        return [main, *map(int, subprocess.check_output(["pgrep", "--parent", str(main)]).split())]

    def execute(self, sql: str) -> str:
        """Returns a line for each row, with `|` between its values."""
        return self._run("psql", "--no-psqlrc", "--no-align", "--tuples-only", "-vON_ERROR_STOP=1", self.url, text=sql)

    def _run(self, program: str, *arguments: str, text: str = "") -> str:
        done = subprocess.run(
            [*self._prefix, self._programs / program, *arguments], cwd=self._folder, env={"PGDATA": self._data},
            input=text, check=False, capture_output=True, text=True, timeout=TIMEOUT_SECONDS,
        )  # fmt: skip
        if done.returncode != 0:
            log = self.log.read_text()[-2000:] if self.log.exists() else ""
            raise RuntimeError(f"{program} ended with {done.returncode}:\n{done.stdout}{done.stderr}{log}")
        return done.stdout


def _give_to_ordinary_user(folder: Path) -> list[str]:
    """Returns the start of a command that runs as the folder's owner. PostgreSQL refuses to run as root."""
    if os.geteuid() != 0:
        return []
    nobody = pwd.getpwnam("nobody")
    is_only_user = Path("/proc/self/uid_map").read_text().split()[2:] == ["1"]
    if is_only_user:
        return ["unshare", f"--map-user={nobody.pw_uid}", f"--map-group={nobody.pw_gid}"]
    os.chown(folder, nobody.pw_uid, nobody.pw_gid)
    return ["setpriv", f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"]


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
