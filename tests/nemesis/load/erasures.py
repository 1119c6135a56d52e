"""Users with a blob on every node, who are erased or purge their mailbox, and then look for the blobs."""

import time
from collections import deque
from contextlib import suppress
from random import Random

from tests.nemesis.load.mailboxes import MailboxLoad
from tests.nemesis.load.sessions import Mailbox, Reader, Sender, new_blob
from tests.nemesis.load.workers import Workers, unique_number
from tests.nemesis.testbed.node import Node
from tests.nemesis.testbed.setups import Testbed

# The backup has the blobs of so many users. Some go before the first fault, and the others one by one after them.
FIRST_USERS = 15
EARLY_DELETIONS = 6
DELETION_SECONDS = 2


class ErasureLoad:
    def __init__(self, testbed: Testbed, workers: Workers, mailboxes: MailboxLoad) -> None:
        self._testbed, self._history, self._workers = testbed, testbed.history, workers
        self._users = mailboxes.to_be_erased
        self._waiting: deque[Mailbox] = deque()
        self._deleted: list[Mailbox] = []

    def prepare(self, rng: Random) -> None:
        self._workers.each(self._add_user, [(self._testbed.pick(rng), number) for number in range(FIRST_USERS)])

    def start(self, rng: Random) -> None:
        early = [(self._testbed.pick(rng), self._waiting.popleft(), n % 2 == 0) for n in range(EARLY_DELETIONS)]
        self._workers.each(self._delete, early)
        self._workers.while_sending(self._replace_user)
        self._workers.while_sending(lambda rng: self.look(rng, self._testbed.pick(rng)))

    def look(self, rng: Random, node: Node) -> bool:
        """Reads a deleted mailbox whose blobs are in the backup, or one that a node which was down may have missed."""
        if boxes := rng.choice([self._deleted[:FIRST_USERS], self._deleted[:EARLY_DELETIONS], self._deleted[-3:]]):
            with Reader(self._history, node, rng.choice(boxes)) as reader:
                reader.read(0.5)
        return bool(boxes)

    def _add_user(self, home: Node, number: int) -> None:
        box = Mailbox("erase", is_proven=number % 3 > 0, has_token=number % 3 == 2)
        if box.key:
            with Reader(self._history, home, box, seconds=10) as owner:
                owner.note_bound()
        self._users.append(box)
        for node in self._testbed.nodes[:]:
            with suppress(OSError), Sender(self._history, node) as sender:
                sender.put(box, new_blob())
        self._waiting.append(box)

    def _replace_user(self, rng: Random) -> None:
        time.sleep(DELETION_SECONDS)
        if self._waiting:
            self._workers.once(self._delete, self._testbed.pick(rng), self._waiting.popleft(), rng.random() < 0.5)
        self._add_user(self._testbed.pick(rng), len(self._users))

    def _delete(self, node: Node, box: Mailbox, by_operator: bool) -> None:
        with suppress(OSError):
            if self._erase(node, box) if by_operator else self._purge(node, box):
                self._deleted.append(box)

    def _purge(self, node: Node, box: Mailbox) -> bool:
        with Reader(self._history, node, box) as owner:
            return bool(owner.empty())

    def _erase(self, node: Node, box: Mailbox) -> bool:
        """Records an erasure as a purge, so all checks of purges apply. Exit code 0 says that every region has it."""
        members = {"box": box.label, "session": unique_number(), "node": node.name, "role": "operator"}
        # A key stands for its token only where the binding is known, which is certain for the first users.
        name = box.key.public.hex() if box.key and box in self._users[:FIRST_USERS] else box.name
        self._history.note("purge", **members)
        code, text = node.admin("erase", name)
        is_answered = any(line.startswith("erased ") for line in text.splitlines())
        if is_answered:
            self._history.note("purged", **members, is_confirmed=code == 0)
        return is_answered
