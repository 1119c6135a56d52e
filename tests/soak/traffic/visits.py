"""How clients come and go. In a visit, a sender and a receiver at two nodes make some exchanges."""

import itertools
import random
import threading
import time
from abc import ABC, abstractmethod
from contextlib import ExitStack
from dataclasses import dataclass
from enum import Enum, auto
from typing import Generic, TypeVar

from tests.soak.nodes import TlsNode
from tests.soak.traffic.tally import Tally

TIMEOUT_SECONDS = 5
RETRY_SECONDS = 0.5

Sender = TypeVar("Sender")
Receiver = TypeVar("Receiver")


class Resident(Enum):
    """The client that stays at the steady node for the whole run, which shows a leak within one connection."""

    NOBODY = auto()
    SENDER = auto()
    RECEIVER = auto()


@dataclass
class Traffic:
    """The state that all clients share. `rate` multiplies their speed."""

    nodes: list[TlsNode]
    rate: float
    tally: Tally
    stop: threading.Event


class Visits(ABC, Generic[Sender, Receiver]):
    """The visits of one thread. A step that fails raises `OSError`, which is counted and ends the visit."""

    service: str
    exchanges_per_second: float
    exchanges_per_visit: int

    def __init__(self, traffic: Traffic, resident: Resident) -> None:
        self.traffic = traffic
        self.random = random.Random(f"{self.service} {resident}")
        self._resident = resident
        self._due = time.monotonic()

    @abstractmethod
    def sender(self, node: TlsNode, stay: ExitStack) -> Sender:
        """Connects a sender, who leaves when `stay` closes."""

    @abstractmethod
    def receiver(self, node: TlsNode, stay: ExitStack) -> Receiver:
        """Connects a receiver, who leaves when `stay` closes."""

    @abstractmethod
    def exchange(self, sender: Sender, receiver: Receiver) -> None:
        """Does the operation whose latency is measured, and checks its result."""

    @abstractmethod
    def keep_alive(self, resident: Sender | Receiver) -> None:
        """Runs before each visit to a resident, and raises an error if the steady node has dropped it."""

    @abstractmethod
    def close(self) -> None:
        """Releases all that is left after the last visit."""

    def run(self) -> None:
        steady, *others = self.traffic.nodes
        with ExitStack() as whole_run:
            whole_run.callback(self.close)
            sender = self.sender(steady, whole_run) if self._resident is Resident.SENDER else None
            receiver = self.receiver(steady, whole_run) if self._resident is Resident.RECEIVER else None
            for number in itertools.takewhile(lambda _: not self.traffic.stop.is_set(), itertools.count()):
                other = self.random.choice([node for node in others if node.is_serving] or others)
                if resident := sender or receiver:
                    self.keep_alive(resident)
                sends_at_steady = sender is not None if resident else number % 2 == 0
                origin, home = (steady, other) if sends_at_steady else (other, steady)
                try:
                    with ExitStack() as stay:
                        self._visit(sender or self.sender(origin, stay), receiver or self.receiver(home, stay))
                except OSError as error:
                    self.traffic.tally.failed(self.service, repr(error))
                    self.traffic.stop.wait(RETRY_SECONDS)

    def _visit(self, sender: Sender, receiver: Receiver) -> None:
        interval = 1 / (self.exchanges_per_second * self.traffic.rate)
        for _ in range(self.exchanges_per_visit):
            # The schedule keeps the load even on a busy machine, but makes up for one second at most. Its jitter keeps
            # the threads from running in step.
            self._due = max(self._due + interval * self.random.uniform(0.5, 1.5), time.monotonic() - 1)
            if self.traffic.stop.wait(self._due - time.monotonic()):
                return
            began = time.monotonic()
            self.exchange(sender, receiver)
            self.traffic.tally.done(self.service, time.monotonic() - began)


def expect(condition: object, otherwise: str) -> None:
    if not condition:
        raise ConnectionError(otherwise)
