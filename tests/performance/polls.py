"""Measures vaults that wait for requests on long polls, beside vaults that wait on WebSockets."""

import json
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from random import randbytes
from statistics import median
from typing import Any

from tests.harness.process import cpu_seconds
from tests.harness.tools import provided
from tests.nemesis.clients.websocket import TEXT
from tests.overload.load import Load
from tests.overload.servers import Cluster
from tests.overload.users import Agent, Vault, field, proof, request

WEBSOCKET = "On a WebSocket"
# The node at which a vault waits. It has registered at the first, to which the agent is connected too.
WAYS = {WEBSOCKET: 0, "On a long poll at its own node": 0, "On a long poll at another node": 1}
IDLE_VAULTS, IDLE_SECONDS, REQUESTS = 1000, 4, 21
# The time that a node gets to take in a poll.
PAUSE_SECONDS = 0.05


class Listener(Vault):
    """A vault that counts a request as delivered when it arrives."""

    def read(self, data: bytes) -> None:
        if data.startswith(b'{"type":"request"'):
            self.load.deliver(field(data, b"request_id"))
        super().read(data)


class Poller:
    """A vault that uses HTTP, from an address of its own."""

    def __init__(self, stack: ExitStack, number: int, home: int, port: int) -> None:
        self.name, self._last_message_id = randbytes(32).hex().encode(), ""
        own = (f"127.{1 + number // 250}.{number % 250}.1", 0)
        self._line = stack.enter_context(closing(HTTPConnection("127.0.0.1", home, 70, own)))
        self._post(f"/v1/mobile/vaults/{self.name.decode()}/online")
        self.read()
        # The first poll decides which node keeps the vault's requests.
        self.poll(1)
        self.read()
        self._line.close()
        self._line.port = port

    def poll(self, milliseconds: int = 60_000) -> None:
        self._post("/relay/poll", timeout_ms=milliseconds, last_message_id=self._last_message_id)

    def read(self) -> list[object]:
        """Waits for the answer to the last call, and returns its requests."""
        response = self._line.getresponse()
        answer = json.load(response)
        assert response.status == 200, answer
        self._last_message_id = answer.get("last_message_id", "")
        return list(answer.get("messages", []))

    def _post(self, path: str, **members: object) -> None:
        body = json.dumps(proof(self.name) | members).encode()
        self._line.request("POST", path, body, {"Content-Type": "application/json"})


def on_websockets(load: Load) -> list[float]:
    """Returns the waits of some requests, and leaves the idle vaults connected."""
    load.recipients = [Listener(load, number) for number in range(1, IDLE_VAULTS + 1)]
    load.connect()
    load.offer(time.monotonic(), REQUESTS * PAUSE_SECONDS, 1 / PAUSE_SECONDS, 0)
    return [message.delivered - message.sent for message in load.messages]


def on_polls(load: Load, stack: ExitStack, port: int) -> list[float]:
    """The same for vaults that poll at this port."""
    load.connect()
    pollers, waits = [Poller(stack, number, load.ports[0], port) for number in range(1, IDLE_VAULTS + 1)], []
    for poller in pollers:
        poller.poll()
    for number, poller in enumerate(pollers[:REQUESTS]):
        time.sleep(PAUSE_SECONDS)
        began = time.perf_counter()
        load.heavy[0].write(TEXT, request(b"%08d" % number, poller.name))
        assert poller.read()
        waits.append(time.perf_counter() - began)
        poller.poll()
    return waits


def measure(rounds: int) -> list[dict[str, Any]]:
    """Returns the share of a core that two nodes take in each round, and the median wait of a request."""
    samples = []
    for way, node in WAYS.items():
        with Cluster(2, has_quota=False) as cluster:
            cluster.start_relay(provided("tools/binary.sh"), {})
            load = cluster.enter_context(closing(Load(cluster.ports[:1])))
            load.heavy = [Agent(load, 0)]
            waits = on_websockets(load) if way == WEBSOCKET else on_polls(load, cluster, cluster.ports[node])
            nodes = [process.pid for process in cluster.processes]
            for _ in range(rounds):
                before = cpu_seconds(nodes)
                time.sleep(IDLE_SECONDS)
                share = (cpu_seconds(nodes) - before) / IDLE_SECONDS
                samples.append({"row": way, "share": share, "wait": median(waits)})
    return samples
