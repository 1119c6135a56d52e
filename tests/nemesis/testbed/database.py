"""A PostgreSQL server on a machine of its own, so that faults can cut nodes from it."""

import subprocess
from pathlib import Path

from tests.harness import database
from tests.nemesis.testbed.network import Machine
from tests.nemesis.testbed.system import ENVIRONMENT


class Database(database.Database):
    def __init__(self, machine: Machine, folder: Path) -> None:
        super().__init__(folder, machine.ip, machine.inside)
        self.name, self.ip = machine.name, machine.ip
        self._was_emptied = False

    def __repr__(self) -> str:
        return self.name

    def back_up(self) -> None:
        self._run("pg_dump", "--format=custom", "--schema=waystation", "--file=old.dump", self.url)

    def restore(self, binary: Path) -> None:
        """Nodes that have used another store since the dump accept this one only if it is reassigned."""
        self._end_sessions()
        options = ["--clean", "--if-exists", "--no-owner", "--no-privileges", "--single-transaction"]
        self._run("pg_restore", *options, f"--dbname={self.url}", "old.dump")
        self._apply_schema(binary, *(["--reassign"] if self._was_emptied else []))
        self._was_emptied = False

    def empty(self, binary: Path) -> None:
        self._end_sessions()
        self.execute("DROP SCHEMA waystation CASCADE;")
        self._apply_schema(binary, "--reassign")
        self._was_emptied = True

    def _end_sessions(self) -> None:
        """The session of a node that was killed during a cut may still hold locks."""
        others = "client_addr IS NOT NULL AND pid <> pg_backend_pid()"
        self.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others};")

    def _apply_schema(self, binary: Path, *options: str) -> None:
        command = [str(binary), "postgres-schema", "--role", "relay", *options]
        self.execute(subprocess.check_output(command, env=ENVIRONMENT, text=True))
