"""The service in its sandbox, with Debian's PostgreSQL on the same machine."""


import pytest

from tests.harness.until import until
from tests.packages.documentation import example
from tests.packages.machine import Machine

PSQL = ("runuser", "-u", "postgres", "--", "psql", "--no-align", "--tuples-only", "--command")


@pytest.fixture
def machine(boot, package):
    machine = boot("postgresql")
    machine.run("dpkg", "--install", package)
    until("PostgreSQL takes connections", lambda: machine.succeeds("pg_isready"))
    machine.run("bash", "-c", example("Debian package", "sh", 2))
    return machine


def clients_of_the_database(machine: Machine, settings: str) -> str:
    """Restarts the service with these settings, and returns the addresses from which it has connected."""
    machine.configure(settings)
    machine.await_relay()
    query = "SELECT DISTINCT coalesce(host(client_addr), 'socket') FROM pg_stat_activity WHERE usename = 'waystation'"
    return machine.run(*PSQL, query).strip()


def test_the_socket_needs_no_password(machine):
    assert clients_of_the_database(machine, example("Debian package", "toml", 1)) == "socket"


def test_a_url_is_handed_over(machine):
    machine.run(*PSQL, "ALTER ROLE waystation PASSWORD 'for-tests'")
    url = "postgres://waystation:for-tests@127.0.0.1/waystation\n"
    machine.write("/etc/credstore/waystation.postgres-url", url)
    settings = 'storage_backend = "postgres"\npostgres_url_file = "/run/credentials/waystation.service/postgres-url"\n'
    assert clients_of_the_database(machine, settings) == "127.0.0.1"
