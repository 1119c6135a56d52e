"""New clients that come to healthy nodes while links or another database fail, and record how long they wait."""

import time

from tests.nemesis.clients.dcp import ACCEPTED, Vault
from tests.nemesis.clients.keys import Key
from tests.nemesis.clients.mailbox import MailboxClient, new_name
from tests.nemesis.testbed.node import Node
from tests.nemesis.timing import SERVICE_SECONDS

# A probe waits beyond the limit, so that the report can tell late from never.
PATIENCE_SECONDS = 2 * SERVICE_SECONDS


def _new_vault(node):
    with Vault(node, f"probe-{new_name()[:16]}", Key(), PATIENCE_SECONDS) as vault:
        return vault.answer == ACCEPTED


def _new_key(node):
    with MailboxClient(node, key=Key(), seconds=PATIENCE_SECONDS) as client:
        return client.is_greeted


def _sender(node, name, text):
    with MailboxClient(node, seconds=PATIENCE_SECONDS) as sender:
        return sender.store(name, text, PATIENCE_SECONDS) == "Stored"


def _recipient(node, name, text):
    with MailboxClient(node, name, seconds=PATIENCE_SECONDS) as recipient:
        return recipient.read_until_it_has([text], PATIENCE_SECONDS)


class Probes:
    def __init__(self, testbed, workers):
        self._testbed, self._history, self._workers = testbed, testbed.history, workers

    def start(self):
        self._workers.while_sending(self._launch)

    def _launch(self, rng):
        """Gives each probe a thread of its own, so that a slow one delays no other."""
        if nodes := self._testbed.must_serve:
            self._workers.once(self._probe, "a new vault", _new_vault, rng.choice(nodes))
            self._workers.once(self._probe, "a new key", _new_key, rng.choice(nodes))
            holder = rng.choice(nodes)
            self._workers.once(self._probe_mailbox, holder, rng.choice(self._readers(holder, nodes)))
            time.sleep(0.5)

    def _readers(self, holder: Node, healthy: list[Node]) -> list[Node]:
        """The nodes that need no link to read a blob of the holder."""
        return [node for node in healthy if node is holder or (node.database and node.database is holder.database)]

    def _probe_mailbox(self, holder, reader):
        name, text = new_name(), new_name()
        if self._probe("a sender", _sender, holder, name, text):
            self._probe("a recipient without a key", _recipient, reader, name, text)

    def _probe(self, client, visit, node, *arguments):
        opened = self._history.now()
        try:
            is_served = visit(node, *arguments)
        except OSError:
            is_served = False
        self._history.note("probe", client=client, node=node.name, opened=opened, is_served=is_served)
        return is_served
