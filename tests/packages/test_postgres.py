"""The service in its sandbox, with Debian's PostgreSQL on the same machine."""

import os
import unittest

from artefacts import DEBIAN_WITH_POSTGRES, PACKAGE
from documentation import example
from machine import Machine, until

SETTINGS = "/etc/waystation/waystation.toml"
PSQL = ("runuser", "-u", "postgres", "--", "psql", "--no-align", "--tuples-only", "--command")


class Postgres(unittest.TestCase):
    def setUp(self) -> None:
        self.machine = Machine(DEBIAN_WITH_POSTGRES, [os.path.dirname(PACKAGE)])
        self.addCleanup(self.machine.stop)
        self.machine.run("dpkg", "--install", PACKAGE)
        until(lambda: self.machine.succeeds("pg_isready"), "PostgreSQL takes connections")
        self.machine.run("bash", "-c", example("Debian package", "sh", 2))

    def clients_of_the_database(self, settings: str) -> str:
        """Restarts the service with these settings, and returns the addresses from which it has connected."""
        self.machine.write(SETTINGS, settings)
        self.machine.run("systemctl", "restart", "waystation")
        self.machine.await_relay()
        query = "SELECT DISTINCT coalesce(host(client_addr), 'socket') FROM pg_stat_activity WHERE usename = 'waystation'"
        return self.machine.run(*PSQL, query).strip()

    def test_the_socket_needs_no_password(self) -> None:
        self.assertEqual(self.clients_of_the_database(example("Debian package", "toml", 1)), "socket")

    def test_a_url_is_handed_over(self) -> None:
        self.machine.run(*PSQL, "ALTER ROLE waystation PASSWORD 'for-tests'")
        url = "postgres://waystation:for-tests@127.0.0.1/waystation\n"
        self.machine.write("/etc/credstore/waystation.postgres-url", url)
        settings = 'storage_backend = "postgres"\npostgres_url_file = "/run/credentials/waystation.service/postgres-url"\n'
        self.assertEqual(self.clients_of_the_database(settings), "127.0.0.1")
