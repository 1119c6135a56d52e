"""Vaults that always have work, on sockets and on long polls, and agents that ask them both ways.

No client does anything that could lose a request, so with orderly stops every request must get its response.
"""

import threading
import time
from contextlib import suppress
from random import Random

from tests.nemesis.clients.dcp import ACCEPTED, Agent, Vault, new_request, proof, response, text_of
from tests.nemesis.clients.dcp_http import call
from tests.nemesis.clients.keys import Key
from tests.nemesis.load.workers import Workers
from tests.nemesis.testbed.node import Node
from tests.nemesis.testbed.setups import Testbed
from tests.nemesis.timing import SPREAD_SECONDS

VAULTS_OF_EACH_KIND = 3
ACTIONS = ("read", "sign", "sign", "write")
THINKING_SECONDS = 3
HEARTBEAT_SECONDS = 10
# DCP's own vault waits so long before it reconnects.
RECONNECT_SECONDS = 1
POLL_SECONDS = 4
# A vault lets up to so much time pass between two polls.
GAP_SECONDS = 2
# DCP's own agent waits so long for a response, and polls for it at this interval.
PATIENCE_SECONDS = 30
RETRY_SECONDS = 0.3
LIFETIME_SECONDS = 120


class BusyVaults:
    """Every connection and every call goes to any node of any region."""

    def __init__(self, testbed: Testbed, seed: int, rate: float) -> None:
        self._testbed = testbed
        self._history = testbed.history
        self._workers = Workers(seed)
        self._rng = Random(seed)
        self._rate = rate
        self._on_sockets = {f"socket-{number}": Key() for number in range(VAULTS_OF_EACH_KIND)}
        self._on_polls = {f"poll-{number}": Key() for number in range(VAULTS_OF_EACH_KIND)}
        self._agents: list[threading.Thread] = []
        self._last_seen = dict.fromkeys(self._on_polls, "")

    def start(self) -> None:
        for name, key in self._on_polls.items():
            reply = call(self._testbed.pick(self._rng), f"/v1/mobile/vaults/{name}/online", proof(name, key))
            if reply.status != 200:
                raise RuntimeError(f"{name} did not get online: {reply}")
            self._workers.while_running(self._poll, name, key)
        for name, key in self._on_sockets.items():
            self._workers.while_running(self._serve, name, key, {})
        self._history.note("busy-vaults")
        time.sleep(SPREAD_SECONDS)
        self._workers.once(self._send_requests)

    def stop(self) -> None:
        """The vaults stay until the last request has ended."""
        self._workers.is_sending = False
        for agent in self._agents:
            agent.join()
        self._workers.stop()

    def _note_request(self, name: str, node: Node, request: dict[str, str]) -> float:
        """Returns how long the vault takes to answer."""
        where = {"name": name, "node": node.name, "deduplicates": False}
        self._history.note("asked", id=request["request_id"], action=request["action_type"], **where)
        return Random(request["request_id"]).uniform(0, THINKING_SECONDS)

    def _serve(self, rng: Random, name: str, key: Key, due: dict[str, float]) -> None:
        """Stays until the node closes the socket. Each request is answered once, on the socket that is open by then."""
        with Vault(self._testbed.pick(rng), name, key) as vault:
            if vault.answer != ACCEPTED:
                return
            last_heartbeat = time.monotonic()
            while self._workers.is_running and not vault.has_ended:
                if time.monotonic() > last_heartbeat + HEARTBEAT_SECONDS:
                    last_heartbeat = time.monotonic()
                    vault.heartbeat()
                for request in [one for one, at in due.items() if at <= time.monotonic()]:
                    del due[request]
                    vault.respond(request, f"owner {vault.node}")
                for new in vault.requests(0.1):
                    due.setdefault(new["request_id"], time.monotonic() + self._note_request(name, vault.node, new))
        time.sleep(RECONNECT_SECONDS)

    def _poll(self, rng: Random, name: str, key: Key) -> None:
        node = self._testbed.pick(rng)
        wish = {"timeout_ms": POLL_SECONDS * 1000, "last_message_id": self._last_seen[name]}
        reply = call(node, "/relay/poll", proof(name, key) | wish)
        if reply.status == 200:
            self._last_seen[name] = reply.body["last_message_id"]
            for request in reply.body["messages"]:
                seconds = self._note_request(name, node, request)
                self._workers.once(self._respond, name, key, request["request_id"], seconds)
            time.sleep(rng.uniform(0, GAP_SECONDS))

    def _respond(self, name: str, key: Key, request: str, seconds: float) -> None:
        """Posts the response again only if its node could not be reached, or has asked for that."""
        time.sleep(seconds)
        rng = Random(f"response {request}")
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            node = self._testbed.pick(rng)
            with suppress(OSError):
                reply = call(node, "/relay/respond", response(request, f"owner {node}") | proof(name, key))
                self._history.note("responded", id=request, node=node.name, status=reply.status)
                if reply.status != 503:
                    return
            time.sleep(RETRY_SECONDS)

    def _send_requests(self) -> None:
        names = [*self._on_sockets, *self._on_polls]
        while self._workers.is_sending:
            request = new_request(self._rng.choice(names), LIFETIME_SECONDS, self._rng.choice(ACTIONS))
            agent = threading.Thread(target=self._ask, args=[request], daemon=True)
            agent.start()
            self._agents.append(agent)
            time.sleep(self._rng.uniform(0, 2 / self._rate))

    def _ask(self, request: dict[str, str]) -> None:
        """Sends the same request to another node if a connection fails, but never after an error of the relay."""
        request_id = request["request_id"]
        rng = Random(f"agent {request_id}")
        by, attempt = rng.choice([("socket", self._ask_on_socket), ("http", self._ask_by_http)])
        node = self._testbed.pick(rng)
        where = {"name": request["vault_id"], "node": node.name, "by": by}
        self._history.note("request", id=request_id, opened=self._history.now(), **where)
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            with suppress(OSError):
                if said := attempt(rng, node, request, deadline):
                    self._history.note("outcome", id=request_id, said=said, node=node.name)
                    return
            time.sleep(RETRY_SECONDS)
            node = self._testbed.pick(rng)
        self._history.note("unanswered", id=request_id)

    def _ask_on_socket(self, _: Random, node: Node, request: dict[str, str], deadline: float) -> str | None:
        with Agent(node) as agent:
            if agent.has_ended:
                return None
            agent.submit(request)
            said = next((said for _, said in agent.outcomes(deadline - time.monotonic())), None)
            if not said and agent.has_ended:
                self._history.note("cut", id=request["request_id"], node=node.name)
            return said

    def _ask_by_http(self, rng: Random, node: Node, request: dict[str, str], deadline: float) -> str | None:
        reply = call(node, "/relay/request", request)
        while reply.status in (202, 409) and time.monotonic() < deadline:
            time.sleep(RETRY_SECONDS)
            with suppress(OSError):
                reply = call(self._testbed.pick(rng, node.cluster), f"/relay/response/{request['request_id']}")
        if reply.status in (202, 409):
            return None
        return text_of(reply.body) if reply.status == 200 else reply.code
