"""Outages of one of two databases, or of both. Each is a context manager that yields a description."""

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

from tests.nemesis.testbed.database import Database
from tests.nemesis.testbed.network import both_ways
from tests.nemesis.testbed.setups import Testbed


@contextmanager
def _outage(testbed: Testbed, database: Database) -> Iterator[str]:
    """Records the outage, and demands that the nodes of the other database serve meanwhile."""
    since, users = testbed.history.now(), testbed.users(database)
    with testbed.out_of_reach(users):
        testbed.must_serve = [node for node in testbed.nodes if node not in users]
        yield f"{database} of {users}"
        testbed.must_serve = []
    testbed.history.note("outage", since=since, database=database.name)


@contextmanager
def _crashed(databases: list[Database]) -> Iterator[None]:
    for database in databases:
        database.stop()
    yield
    for database in databases:
        database.start()


@contextmanager
def database_silent(testbed: Testbed, rng: Random) -> Iterator[str]:
    """One database answers no packet, so its nodes have to wait for their timeouts."""
    database = rng.choice(testbed.databases)
    with testbed.network.dropping(both_ways(testbed.users(database), [database])), _outage(testbed, database) as text:
        yield text


@contextmanager
def database_crash(testbed: Testbed, rng: Random) -> Iterator[str]:
    """One database ends its connections, and refuses new ones until it has recovered."""
    database = rng.choice(testbed.databases)
    with _crashed([database]), _outage(testbed, database) as text:
        yield text


@contextmanager
def database_crash_both(testbed: Testbed, _rng: Random) -> Iterator[str]:
    with testbed.out_of_reach(testbed.nodes), _crashed(testbed.databases):
        yield str(testbed.databases)
