"""Clients that wait at the port of a starting node, so that they are the first whom it serves."""

import math
import time
from collections.abc import Callable
from contextlib import suppress
from random import Random

from tests.nemesis.load.workers import Workers, unique_number
from tests.nemesis.testbed.node import Node

# A visit returns whether the node gave a final answer, as opposed to none or "try again".
Visit = Callable[[Random, Node], bool]

# Visits go on for so long after the first final answer.
VISIT_SECONDS = 3
RETRY_SECONDS = 0.02
PAUSE_SECONDS = 0.1


def await_node(workers: Workers, visits: list[Visit], node: Node) -> None:
    for visit in visits:
        workers.once(_repeat, workers, visit, node)


def _repeat(workers: Workers, visit: Visit, node: Node) -> None:
    rng, process, deadline = Random(unique_number()), node.process, math.inf
    while workers.is_sending and process.exit_code is None and time.monotonic() < deadline:
        with suppress(OSError):
            if visit(rng, node):
                deadline = min(deadline, time.monotonic() + VISIT_SECONDS)
            time.sleep(PAUSE_SECONDS)
        time.sleep(RETRY_SECONDS)
