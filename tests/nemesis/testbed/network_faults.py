"""Faults of the network. Each is a context manager that drops packets, and yields a description of the cut."""

import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from random import Random

from tests.nemesis.testbed.network import both_ways, one_way, random_share
from tests.nemesis.testbed.node import Node
from tests.nemesis.testbed.setups import SMALLEST_CLUSTER, Testbed

LOSS_PERCENT = 20
# The usual load overfills a line of this rate.
CONGESTED_MBIT = 0.1


def _clusters_of(testbed: Testbed, fewest: int) -> list[str]:
    return [cluster for cluster in testbed.clusters if len(testbed.members(cluster)) >= fewest]


def _cluster(testbed, rng, among=None):
    """The members of one cluster, in the order in which a cut takes them."""
    return testbed.victims(rng, rng.choice(among or _clusters_of(testbed, 2)))


def _split(nodes, size):
    return nodes[:size], nodes[size:]


def _minority_and_rest(testbed, rng, among=None):
    nodes = _cluster(testbed, rng, among)
    return _split(nodes, rng.randint(1, len(nodes) // 2))


@contextmanager
def _cut(testbed, these, those, protocol=None, must_serve=()):
    with testbed.out_of_reach(these, those), testbed.network.dropping(both_ways(these, those, protocol)):
        testbed.must_serve = list(must_serve)
        yield f"{these} | {those}"
        testbed.must_serve = []


@contextmanager
def _cut_one_way(testbed, sources, targets):
    with testbed.out_of_reach(sources, targets), testbed.network.dropping(one_way(sources, targets)):
        yield f"{sources} -/-> {targets}"


def halves(testbed, rng):
    nodes = _cluster(testbed, rng)
    return _cut(testbed, *_split(nodes, len(nodes) // 2))


def isolate(testbed, rng):
    return _cut(testbed, *_split(_cluster(testbed, rng), 1))


def bridge(testbed, rng):
    """Two sides cannot reach each other, and both reach one node in the middle."""
    nodes = _cluster(testbed, rng, _clusters_of(testbed, SMALLEST_CLUSTER))
    return _cut(testbed, *_split(nodes[1:], len(nodes) // 2))


def pair(testbed, rng):
    """One link is cut. No node has failed, so the two at its ends must serve their clients too."""
    nodes = _cluster(testbed, rng)
    return _cut(testbed, nodes[:1], nodes[1:2], must_serve=nodes)


def oneway(testbed, rng):
    return _cut_one_way(testbed, *rng.sample(_minority_and_rest(testbed, rng), 2))


def udp(testbed, rng):
    """Links work, and gossip does not."""
    return _cut(testbed, *_minority_and_rest(testbed, rng), "udp")


def tcp(testbed, rng):
    """Some nodes gossip, and have no links to the rest."""
    minority, rest = _minority_and_rest(testbed, rng)
    return _cut(testbed, minority, rest, "tcp", must_serve=rest)


@contextmanager
def loss(testbed, _rng):
    with testbed.out_of_reach(testbed.nodes), testbed.network.dropping(random_share(LOSS_PERCENT)):
        yield f"{LOSS_PERCENT}% of all packets"


@contextmanager
def flap(testbed, rng):
    """A cut comes and goes, at about the pace of the failure detector."""
    these, those = _minority_and_rest(testbed, rng)
    period, is_over = rng.choice([0.7, 1.5, 2.2, 3]), threading.Event()

    def cut_again_and_again():
        while not is_over.is_set():
            with _cut(testbed, these, those):
                is_over.wait(period)
            is_over.wait(period / 2)

    thread = threading.Thread(target=cut_again_and_again, daemon=True)
    thread.start()
    yield f"{these} | {those} every {period} s"
    is_over.set()
    thread.join()


@contextmanager
def _cut_from_database(testbed, nodes, others=()):
    targets = [*testbed.databases, *others]
    # With a second database, a later message has a way around the blobs that these nodes cannot read.
    detour = testbed.out_of_reach(nodes) if len(testbed.databases) > 1 else nullcontext()
    with detour, testbed.network.dropping(both_ways(nodes, targets)):
        yield f"{nodes} | {targets}"


def database_some(testbed, rng):
    nodes = _cluster(testbed, rng, [testbed.database_cluster])
    return _cut_from_database(testbed, nodes[: rng.randint(1, len(nodes) - 1)])


def database_all(testbed, _rng):
    return _cut_from_database(testbed, testbed.members(testbed.database_cluster))


def database_split(testbed, rng):
    """The cluster splits, and only one side reaches a database."""
    return _cut_from_database(testbed, *rng.sample(_minority_and_rest(testbed, rng, [testbed.database_cluster]), 2))


def _two_regions(testbed, rng):
    return [testbed.members(cluster) for cluster in rng.sample(testbed.clusters, 2)]


def _region_and_rest(testbed: Testbed, rng: Random) -> tuple[list[Node], list[Node]]:
    region = rng.choice(testbed.clusters)
    return testbed.members(region), [node for node in testbed.nodes if node.cluster != region]


def regions(testbed, rng):
    """One line falls silent. The regions at its ends still reach the others."""
    return _cut(testbed, *_two_regions(testbed, rng))


def regions_isolate(testbed: Testbed, rng: Random) -> AbstractContextManager[str]:
    return _cut(testbed, *_region_and_rest(testbed, rng))


@contextmanager
def regions_reset(testbed: Testbed, rng: Random) -> Iterator[str]:
    """A region's connections end as soon as they are used, and new ones are refused."""
    these, those = _region_and_rest(testbed, rng)
    with testbed.out_of_reach(these, those), testbed.lines.resetting(both_ways(these, those, "tcp")):
        yield f"{these} | {those}"


@contextmanager
def regions_congested(testbed: Testbed, rng: Random) -> Iterator[str]:
    """A line works, but answers come late."""
    ends = rng.sample(testbed.clusters, 2)
    with testbed.out_of_reach(*map(testbed.members, ends)), testbed.lines.narrowed(ends, CONGESTED_MBIT):
        yield f"{' and '.join(ends)} at {CONGESTED_MBIT} Mbit/s"


def regions_oneway(testbed, rng):
    return _cut_one_way(testbed, *_two_regions(testbed, rng))


def regions_some(testbed, rng):
    """Some nodes of one region cannot reach another region."""
    these, those = _two_regions(testbed, rng)
    return _cut(testbed, rng.sample(these, rng.randint(1, max(1, len(these) - 1))), those)
