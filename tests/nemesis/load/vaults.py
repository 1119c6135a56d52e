"""Vaults, their agents, and a second key that asks for their names."""

import math
import threading
import time
from contextlib import suppress
from random import Random

from tests.nemesis.clients.dcp import ACCEPTED, REFUSED, Agent, Vault
from tests.nemesis.clients.keys import Key
from tests.nemesis.load.travel import journey
from tests.nemesis.load.workers import unique_number
from tests.nemesis.testbed.node import Node

AGENTS = 3
# So many sessions of the second key stay open at a time after they got a name.
LINGERING_SESSIONS = 12
HEARTBEAT_SECONDS = 10
REQUEST_SECONDS = 20
# An agent waits so much longer than its last request lives.
PATIENCE_SECONDS = 12
ACTIONS = ("read", "read", "sign", "write")
# A vault takes up to so long for every other request, so that faults and moves find some unanswered.
THINKING_SECONDS = 2
# An agent sends this share of its requests again at another node.
RETRIED_SHARE = 0.1


class VaultLoad:
    def __init__(self, testbed, workers, rate):
        self._testbed, self._history, self._workers, self._rate = testbed, testbed.history, workers, rate
        # These vaults are connected and get requests. The idle ones only bind their names.
        self._serving = [(f"vault-{n}", Key()) for n in range(4)]
        self._idle = [(f"name-{n}", Key()) for n in range(16)]
        self._not_backed_up = []
        self._second_key = Key()
        self._places = threading.Semaphore(LINGERING_SESSIONS)
        self._travellers = [name for name, _ in self._serving[:2]]
        # Nodes of the last release repeat every request, so beside them all vaults have to recognise repeats.
        self._deduplicating = {name for name, _ in self._serving[:: 1 if testbed.plan.old_binary else 2]}
        # When each vault will answer each of its requests, on whichever socket it has by then.
        self._due = {name: {} for name, _ in self._serving}

    def prepare(self, rng):
        """Binds the names. The vaults that serve will move between clusters, so each cluster gets their keys."""
        homes = [(vault, cluster) for vault in self._serving for cluster in self._testbed.clusters]
        for (name, key), cluster in homes + [(vault, None) for vault in self._idle]:
            if not self._bind(self._testbed.pick(rng, cluster), name, key, 15):
                raise RuntimeError(f"{name} was not bound before the first fault")

    def start(self):
        for name, key in self._serving:
            job = self._travel if name in self._travellers else self._stay_registered
            self._workers.while_running(job, name, key)
        for _ in range(AGENTS):
            self._workers.while_sending(self._ask)
        self._workers.while_sending(self._bind_new_name)
        self._workers.while_sending(self._squat)

    def bind_after_backup(self, rng: Random) -> None:
        """Binds a name in each region that no backup has, and that is established before the first fault."""
        for cluster in self._testbed.clusters:
            name, key = f"name-of-{cluster}", Key()
            if not self._bind(self._testbed.pick(rng, cluster), name, key, 15):
                raise RuntimeError(f"{name} was not bound before the first fault")
            self._idle.append((name, key))
            self._not_backed_up.append((name, key))

    def squat_at(self, rng: Random, node: Node) -> bool:
        name, _ = rng.choice(self._not_backed_up if rng.random() < 0.7 else self._idle)
        with self._register("squat", node, name, self._second_key, 5) as vault:
            return vault.answer in (ACCEPTED, REFUSED)

    def register_all(self, rng):
        def register(name: str, key: Key, cluster: str) -> None:
            for kind, signer in (("squat", self._second_key), ("register", key)):
                self._register(kind, self._testbed.pick(rng, cluster), name, signer, 15).close()

        vaults = self._serving + self._idle
        self._workers.each(register, [(*vault, cluster) for vault in vaults for cluster in self._testbed.clusters])

    def _bind(self, node, name, key, seconds):
        with Vault(node, name, key, seconds) as vault:
            if vault.answer == ACCEPTED:
                self._history.note("bound", name=name, node=node.name)
            return vault.answer == ACCEPTED

    def _register(self, kind, node, name, key, seconds):
        opened = self._history.now()
        vault = Vault(node, name, key, seconds, name in self._deduplicating)
        self._history.note(kind, name=name, node=node.name, said=vault.answer, opened=opened)
        return vault

    def _bind_new_name(self, rng):
        """Makes sure that some bindings are young at every fault."""
        name, key = f"new-name-{unique_number()}", Key()
        if self._bind(self._testbed.pick(rng), name, key, 4):
            self._idle.append((name, key))
        time.sleep(1)

    def _squat(self, rng):
        """Asks for a vault's name with the second key, and answers requests if it gets the name."""
        youngest = self._idle[-4:]
        name, _ = rng.choice(rng.choices([self._serving, youngest, self._idle], weights=[20, 24, 56])[0])
        vault = self._register("squat", self._testbed.pick(rng), name, self._second_key, 3)
        if vault.answer == ACCEPTED and self._places.acquire(blocking=False):
            self._workers.once(self._linger, vault)
        else:
            vault.close()

    def _linger(self, vault: Vault) -> None:
        self._serve(vault, "stranger")
        self._places.release()

    def _travel(self, rng: Random, name: str, key: Key) -> None:
        for node, until in journey(self._testbed, rng, self._workers):
            with self._register("register", node, name, key, 4) as vault:
                if vault.answer != ACCEPTED:
                    return
                self._serve(vault, "owner", until)

    def _stay_registered(self, rng, name, key):
        with self._register("register", self._testbed.pick(rng), name, key, 4) as vault:
            if vault.answer == ACCEPTED:
                self._serve(vault, "owner")

    def _serve(self, vault, role, until=math.inf):
        """Answers requests with its role and its node, until the session, the stay or the run ends."""
        where = {"name": vault.name, "node": vault.node.name}
        since = last_heartbeat = self._history.now()
        with vault:
            while self._workers.may_stay(until) and not vault.has_ended and vault.answer == ACCEPTED:
                if self._history.now() > last_heartbeat + HEARTBEAT_SECONDS:
                    last_heartbeat = self._history.now()
                    vault.heartbeat()
                if role == "owner":
                    self._think(vault)
                else:
                    vault.serve(f"{role} {vault.node}", 0.25)
            if role == "owner" and vault.answer != ACCEPTED:
                self._history.note("register", **where, said=vault.answer, opened=self._history.now())
            self._history.note("vault-session", **where, role=role, opened=since, is_last=not self._workers.is_running)

    def _think(self, vault):
        """Records the requests of a quarter of a second, and gives the answers that are due."""
        due, text = self._due[vault.name], f"owner {vault.node}"
        for request in vault.requests(0.25):
            request_id, rng = request["request_id"], Random(request["request_id"])
            where = {"name": vault.name, "node": vault.node.name, "deduplicates": vault.deduplicates}
            self._history.note("asked", id=request_id, action=request["action_type"], **where)
            if rng.random() < 0.5:
                vault.respond(request_id, text)
            else:
                due.setdefault(request_id, time.monotonic() + rng.uniform(0, THINKING_SECONDS))
        for request_id in [one for one, at in due.items() if at <= time.monotonic() and not vault.has_ended]:
            del due[request_id]
            vault.respond(request_id, text)

    def _retry(self, node, envelope):
        self._history.note("retry", id=envelope["request_id"], node=node.name)
        with suppress(OSError), Agent(node) as agent:
            agent.submit(envelope)
            next(agent.outcomes(THINKING_SECONDS), None)

    def _ask(self, rng):
        """Sends requests for some seconds on one socket, which another thread keeps until all have ended."""
        agent, pending = Agent(self._testbed.pick(rng)), set()
        deadline = time.monotonic() + rng.uniform(1, 5)
        # A node whose clock is ahead must not take a new request for an expired one.
        lifetime = REQUEST_SECONDS + max(0, self._testbed.plan.skew)
        while time.monotonic() < deadline and self._workers.is_sending and not agent.has_ended:
            (name, _), opened = rng.choice(self._serving), self._history.now()
            request = agent.ask(name, lifetime, rng.choice(ACTIONS))
            pending.add(request)
            where = {"name": name, "node": agent.node.name, "travels": name in self._travellers}
            self._history.note("request", id=request, opened=opened, **where)
            self._record_outcomes(agent, pending, rng.uniform(0, 4 * AGENTS / self._rate))
            # At the same node, a retry would take the first socket's place. And it may overtake a vault that travels.
            other = self._testbed.pick(rng)
            if rng.random() < RETRIED_SHARE and other is not agent.node and name not in self._travellers:
                self._workers.once(self._retry, other, agent.last)
        self._workers.once(self._await_outcomes, agent, pending)

    def _record_outcomes(self, agent, pending, seconds):
        for request, said in agent.outcomes(seconds):
            pending.discard(request)
            self._history.note("outcome", id=request, said=said)

    def _await_outcomes(self, agent, pending):
        deadline = time.monotonic() + REQUEST_SECONDS + abs(self._testbed.plan.skew) + PATIENCE_SECONDS
        with agent:
            while pending and not agent.has_ended and time.monotonic() < deadline:
                self._record_outcomes(agent, pending, 0.5)
            # A second outcome of a request would come now.
            self._record_outcomes(agent, pending, 1)
            for request in pending:
                self._history.note("cut" if agent.has_ended else "unanswered", id=request)
