"""Faults of processes and disks, and changes of the members. Each is a context manager that yields a description.

One thread runs them all, so no two hit a node at the same time.
"""

import signal
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from random import Random

from tests.nemesis.testbed.node import Node
from tests.nemesis.testbed.setups import Testbed, fewest_nodes
from tests.nemesis.testbed.system import comes_true

MOST_NODES = 7
# A federation grows by so many nodes beyond its smallest size.
SPARE_FEDERATED_NODES = 2
READY_SECONDS = 30
EVACUATION_ATTEMPTS = 5
# A starting node tries to reach its database for so long, and then exits.
DATABASE_PATIENCE_SECONDS = 30


def bring_up(testbed, nodes, pause=0):
    """Starts nodes in turn, and waits until they are ready. Those that give up on the database start again."""
    began = time.monotonic()
    for node in nodes:
        testbed.start(node)
        time.sleep(pause)
    seconds = READY_SECONDS + (DATABASE_PATIENCE_SECONDS if testbed.databases else 0)
    comes_true(lambda: all(node.is_ready() or not node.runs() for node in nodes), seconds)
    if testbed.databases and time.monotonic() > began + DATABASE_PATIENCE_SECONDS:
        bring_up(testbed, [node for node in nodes if not node.runs()])


@contextmanager
def _killed(testbed, nodes):
    with testbed.out_of_reach(nodes):
        for node in nodes:
            node.kill()
        yield str(nodes)
        bring_up(testbed, nodes)


def kill(testbed, rng):
    return _killed(testbed, testbed.victims(rng)[:1])


def kill2(testbed, rng):
    return _killed(testbed, testbed.victims(rng)[:2])


def kill_users(testbed: Testbed, rng: Random) -> AbstractContextManager[str]:
    """All nodes of one database die, so nobody can read it."""
    return _killed(testbed, testbed.users(testbed.victims(rng)[0].database))


@contextmanager
def pause(testbed, rng):
    node = testbed.victims(rng)[0]
    with testbed.out_of_reach([node]):
        node.process.signal(signal.SIGSTOP)
        yield node.name
        node.process.signal(signal.SIGCONT)


@contextmanager
def drain(testbed, rng):
    node = testbed.victims(rng)[0]
    with testbed.out_of_reach([node]):
        _stop(testbed, node)
        yield node.name
        bring_up(testbed, [node])


def _stop(testbed, node):
    if code := node.process.stop(90):
        testbed.history.trouble("a drain failed", f"{node}: exit code {code}")


@contextmanager
def _rolled(testbed: Testbed, binary: Path) -> Iterator[str]:
    """Restarts the nodes of the old region with this binary, one at a time, as the manual says."""
    nodes = testbed.members(testbed.old_cluster)
    testbed.binaries[testbed.old_cluster] = binary
    yield f"{nodes} to {binary}"
    for node in nodes:
        with testbed.out_of_reach([node]):
            _stop(testbed, node)
            node.binary = binary
            bring_up(testbed, [node])


def roll_up(testbed: Testbed) -> AbstractContextManager[str]:
    return _rolled(testbed, testbed.plan.binary)


def roll_back(testbed: Testbed) -> AbstractContextManager[str]:
    return _rolled(testbed, testbed.plan.old_binary)


@contextmanager
def blackout(testbed, rng):
    """All nodes die at once, and each is alone or in a small company for a while after it is back."""
    nodes = rng.sample(testbed.nodes, len(testbed.nodes))
    with testbed.out_of_reach(nodes):
        for node in nodes:
            node.process.signal(signal.SIGKILL)
        for node in nodes:
            node.kill()
        yield f"{nodes}, back in this order"
        bring_up(testbed, nodes, pause=3)


@contextmanager
def _joined(testbed, rng, count):
    most_federated = fewest_nodes(testbed.plan.setup, testbed.plan.regions) + SPARE_FEDERATED_NODES
    count = min(count, (most_federated if testbed.is_federation else MOST_NODES) - len(testbed.nodes))
    nodes = [testbed.add_node(rng.choice(testbed.clusters)) for _ in range(count)]
    bring_up(testbed, nodes)
    yield str(nodes)


def join(testbed, rng):
    return _joined(testbed, rng, 1)


def grow(testbed, rng):
    """So many nodes join at once that most names get new owners, if the run began with three."""
    return _joined(testbed, rng, MOST_NODES)


@contextmanager
def leave(testbed, rng):
    """A node is removed as the manual says. The old node and the one with the wrong clock stay."""
    spare = [node for node in testbed.nodes if testbed.can_spare(node)]
    spare = [node for node in spare if node not in (testbed.old_node, testbed.skewed_node)]
    nodes = rng.sample(spare, min(1, len(spare)))
    for node in nodes:
        if node.cluster == testbed.database_cluster:
            _stop(testbed, node)
            testbed.remove_node(node)
        elif _evacuate(testbed, node):
            testbed.remove_node(node)
    yield str(nodes)


def _evacuate(testbed: Testbed, node: Node) -> bool:
    """Returns whether the command says that the node's data may be deleted, and otherwise starts the node again."""
    code, text = node.admin("drain", "--evacuate", "--watch", "--timeout", "60")
    node.process.stop(70)
    testbed.history.note("evacuated", node=node.name, code=code, text=text[-300:])
    if code:
        bring_up(testbed, [node])
    return not code


@contextmanager
def volume(testbed: Testbed, rng: Random) -> Iterator[str]:
    """A node starts without its volume. As the manual says, it is evacuated before it gets the volume back."""
    node = next(node for node in testbed.victims(rng) if not node.database)
    since = testbed.history.now()
    with testbed.out_of_reach([node]):
        node.kill()
        with node.without_volume():
            bring_up(testbed, [node])
            yield node.name
            if not any(_evacuate(testbed, node) for _ in range(EVACUATION_ATTEMPTS)):
                testbed.history.trouble("a node without its volume could not be evacuated", node.name)
            node.kill()
        testbed.history.note("volume-back", node=node.name, since=since)
        bring_up(testbed, [node])


@contextmanager
def _wiped(testbed, node, is_recorded):
    with _killed(testbed, [node]) as description:
        node.wipe()
        if is_recorded:
            testbed.history.note("wiped", node=node.name)
        yield description


def wipe(testbed, rng):
    """A node dies, and comes back with an empty data directory."""
    return _wiped(testbed, rng.choice(testbed.nodes), is_recorded=True)


def sabotage(testbed, rng):
    """Deletes a data directory without telling the checks, which must then fail."""
    return _wiped(testbed, testbed.victims(rng)[0], is_recorded=False)


@contextmanager
def none(_testbed, _rng):
    yield ""
