"""Faults in which a whole region dies, and its operator brings it back as the manual says: empty, or from a backup."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from random import Random

from tests.nemesis.testbed.network import both_ways
from tests.nemesis.testbed.node import Node
from tests.nemesis.testbed.node_faults import bring_up
from tests.nemesis.testbed.setups import Testbed
from tests.nemesis.timing import JOIN_SECONDS

# A region's lines work at once, or while its nodes still wait for the other regions, or only after they have given up.
LINE_DELAYS = [0, 0, 3, JOIN_SECONDS + 4]


def back_up(testbed: Testbed) -> None:
    """Backs up every store while its nodes run. Each `restore` of the run goes back to this moment."""
    testbed.history.note("backup")
    nodes = [node for node in testbed.nodes if not node.database and node.cluster != testbed.old_cluster]
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda store: store.back_up(), [*nodes, *testbed.databases]))


@contextmanager
def rebuild(testbed: Testbed, rng: Random) -> Iterator[str]:
    with _region_down(testbed, rng) as (nodes, description):
        yield description
        for node in nodes:
            node.wipe()
        for database in testbed.databases:
            database.empty(testbed.plan.binary)


@contextmanager
def restore(testbed: Testbed, rng: Random) -> Iterator[str]:
    with _region_down(testbed, rng) as (nodes, description):
        yield description
        for node in nodes:
            if not node.database:
                node.restore()
        for database in testbed.databases:
            database.restore(testbed.plan.binary)


@contextmanager
def _region_down(testbed: Testbed, rng: Random) -> Iterator[tuple[list[Node], str]]:
    """Takes the region with PostgreSQL if there is one, and never the one with the old release."""
    delay = rng.choice(LINE_DELAYS)
    region = testbed.database_cluster or rng.choice([name for name in testbed.clusters if name != testbed.old_cluster])
    nodes = testbed.members(region)
    for node in nodes:
        node.kill()
    yield nodes, f"{region} {nodes}" + (f", whose lines work {delay} s after its start" if delay else "")
    testbed.history.note("region-replaced", region=region)
    with ExitStack() as cut:
        if delay:
            others = [node for node in testbed.nodes if node not in nodes]
            cut.enter_context(testbed.out_of_reach(nodes, others))
            cut.enter_context(testbed.network.dropping(both_ways(nodes, others)))
        repair = threading.Timer(delay, cut.close)
        repair.start()
        bring_up(testbed, nodes)
        repair.join()
