"""The route of a client that changes region, or node."""

import time
from collections.abc import Iterator
from random import Random

from tests.nemesis.load.workers import Workers
from tests.nemesis.testbed.node import Node
from tests.nemesis.testbed.setups import Testbed

STAY_SECONDS = (3, 10)


def journey(testbed: Testbed, rng: Random, workers: Workers) -> Iterator[tuple[Node, float]]:
    """Yields nodes with the monotonic time to leave each. In a federation, each is in another region than the last."""
    node = testbed.pick(rng)
    while workers.is_running:
        yield node, time.monotonic() + rng.uniform(*STAY_SECONDS)
        node = testbed.pick_abroad(rng, node) if testbed.is_federation else testbed.pick(rng)
