"""Senders store blobs. The latency is that of a blob's whole life, from the store to the acknowledgment."""

import secrets
from contextlib import ExitStack

from tests.nemesis.clients.keys import Key
from tests.nemesis.clients.mailbox import MailboxClient, new_name
from tests.soak.nodes import TlsNode
from tests.soak.traffic.sockets import SocketVisits
from tests.soak.traffic.visits import TIMEOUT_SECONDS, Receiver, expect

# RocksDB keeps the small ones in its tables and the others in blob files.
SIZES = [256] * 12 + [2048] * 7 + [16384]
PURGED_SHARE = 0.1


class _MailboxVisits(SocketVisits[MailboxClient, Receiver]):
    def sender(self, node: TlsNode, stay: ExitStack) -> MailboxClient:
        return self._connect(node, stay, None)

    def _connect(self, node: TlsNode, stay: ExitStack, key: Key | None) -> MailboxClient:
        client = MailboxClient(node, key=key, seconds=TIMEOUT_SECONDS)
        stay.callback(self.leave, client)
        expect(client.is_greeted, "the handshake was not answered")
        return client

    def _store(self, sender: MailboxClient, mailbox: str) -> str:
        """Returns the content of the blob."""
        text, size = secrets.token_hex(16), self.random.choice(SIZES)
        answer = sender.store(mailbox, text, TIMEOUT_SECONDS, size)
        if answer == "Failed":
            raise RuntimeError("a blob was refused")
        expect(answer == "Stored", f"the blob was answered with {answer}")
        return text.ljust(size)

    def _fetch(self, recipient: MailboxClient, contents: list[str]) -> None:
        expect(recipient.read_until_it_has(contents, TIMEOUT_SECONDS), "a stored blob was not delivered")
        blob_ids = [blob_id for blob_id, _ in recipient.blobs]
        recipient.blobs.clear()
        expect(recipient.acknowledge(blob_ids, TIMEOUT_SECONDS), "the acknowledgment was not confirmed")


class BlobVisits(_MailboxVisits[MailboxClient]):
    """The recipient is connected."""

    service = "blob"
    exchanges_per_second = 1
    exchanges_per_visit = 8

    def receiver(self, node: TlsNode, stay: ExitStack) -> MailboxClient:
        return self._connect(node, stay, self.next_key())

    def exchange(self, sender: MailboxClient, receiver: MailboxClient) -> None:
        self._fetch(receiver, [self._store(sender, receiver.name)])


class OfflineBlobVisits(_MailboxVisits[TlsNode]):
    """Of three blobs, one is never fetched and expires. The recipient of the other two connects afterwards."""

    service = "offline-blob"
    exchanges_per_second = 0.3
    exchanges_per_visit = 3

    def receiver(self, node: TlsNode, stay: ExitStack) -> TlsNode:
        return node

    def exchange(self, sender: MailboxClient, receiver: TlsNode) -> None:
        key = self.next_key()
        self._store(sender, new_name())
        contents = [self._store(sender, key.public.hex()) for _ in range(2)]
        with ExitStack() as stay:
            recipient = self._connect(receiver, stay, key)
            self._fetch(recipient, contents)
            if self.random.random() < PURGED_SHARE:
                expect(recipient.purge(TIMEOUT_SECONDS) is not None, "the purge was not answered")
