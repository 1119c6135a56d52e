"""The clients of a run. Each picks any node, as behind a load balancer, and records what it does and sees."""

import random

from tests.nemesis.load.erasures import ErasureLoad
from tests.nemesis.load.first_clients import await_node
from tests.nemesis.load.mailboxes import MailboxLoad
from tests.nemesis.load.probes import Probes
from tests.nemesis.load.rivals import RivalLoad
from tests.nemesis.load.vaults import VaultLoad
from tests.nemesis.load.workers import Workers


class Load:
    """All clients. Call the methods in the order in which they are written."""

    def __init__(self, testbed, seed, rate, churners):
        self._testbed, self._rng = testbed, random.Random(seed)
        self._workers = Workers(seed)
        self._mailboxes = MailboxLoad(testbed, self._workers, rate, churners)
        self._vaults = VaultLoad(testbed, self._workers, rate)
        self._probes = Probes(testbed, self._workers)
        self._rivals = RivalLoad(testbed, self._workers, self._mailboxes) if testbed.is_federation else None
        self._erasures = ErasureLoad(testbed, self._workers, self._mailboxes) if testbed.is_federation else None

    def prepare(self):
        """Binds names and stores blobs while all is well."""
        self._mailboxes.prepare(self._rng)
        self._vaults.prepare(self._rng)
        if self._erasures:
            self._erasures.prepare(self._rng)

    def outdate_backup(self) -> None:
        """In a federation, binds names and erases users. From now on, each node that starts is asked for them."""
        vaults, rivals, erasures = self._vaults, self._rivals, self._erasures
        vaults.bind_after_backup(self._rng)
        rivals.bind_after_backup(self._rng)
        erasures.start(self._rng)
        # Several readers wait, because each tries only one mailbox in the first half second.
        visits = [vaults.squat_at, rivals.claim_at, rivals.read_without_proof_at, *[erasures.look] * 3]
        self._testbed.on_start = lambda node: await_node(self._workers, visits, node)

    def start(self):
        self._mailboxes.start()
        self._vaults.start()
        self._probes.start()
        if self._rivals:
            self._rivals.start()

    def stop(self):
        if self._rivals:
            self._rivals.send_last_blobs(self._rng)
        self._workers.stop()

    def visit_everything(self):
        """Reads every mailbox, and asks for every name with another key and with its own."""
        self._mailboxes.visit_all(self._rng)
        self._vaults.register_all(self._rng)
        if self._rivals:
            self._rivals.claim_all(self._rng)
