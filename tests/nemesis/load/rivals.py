"""Strangers who prove a key of their own, and ask for somebody's mailbox id or routing token as their routing token.

They try established names in any region, and new names in another region while the binding is still under way. Like
other strangers they acknowledge nothing, so the owner must still get every blob.
"""

import threading
import time
from contextlib import suppress
from random import Random

from tests.nemesis.clients.keys import Key
from tests.nemesis.clients.mailbox import MailboxClient
from tests.nemesis.load.mailboxes import MailboxLoad
from tests.nemesis.load.sessions import Mailbox, NotOwnerError, Reader, Sender, new_blob, note_claim
from tests.nemesis.load.workers import Workers
from tests.nemesis.testbed.node import Node
from tests.nemesis.testbed.setups import Testbed

# So many sessions that were let in stay open at a time, to show whether they lose their access.
LINGERING_SESSIONS = 100
NEW_NAME_SECONDS = 2


class RivalLoad:
    def __init__(self, testbed: Testbed, workers: Workers, mailboxes: MailboxLoad) -> None:
        self._testbed, self._history, self._workers = testbed, testbed.history, workers
        self._established, self._new = mailboxes.kept, mailboxes.bound_later
        self._not_backed_up: list[Mailbox] = []
        self._key = Key()
        self._places = threading.Semaphore(LINGERING_SESSIONS)
        self._watched: set[tuple[Mailbox, str]] = set()

    def start(self) -> None:
        self._workers.while_sending(self._intrude)
        self._workers.while_sending(self._race_for_new_name)
        self._workers.while_sending(self._travel)

    def bind_after_backup(self, rng: Random) -> None:
        """Binds a name in each region that no backup has, and that is established before the first fault."""
        for number, region in enumerate(self._testbed.clusters):
            box, home = Mailbox("keep", True, has_token=number % 3 < 2), self._testbed.pick(rng, region)
            with Reader(self._history, home, box, seconds=15) as owner:
                owner.note_bound()
            self._store(home, box)
            self._new.append(box)
            self._not_backed_up.append(box)

    def claim_at(self, rng: Random, node: Node) -> bool:
        with suppress(NotOwnerError):
            self._stay_if_let_in(node, self._likely_forgotten(rng))
        return True

    def read_without_proof_at(self, rng: Random, node: Node) -> bool:
        """Stores a blob first, because a rebuilt region has none that it could give away."""
        box = self._likely_forgotten(rng)
        self._store(node, box)
        with Reader(self._history, node, box, role="stranger") as stranger:
            stranger.read(0.5)
        return True

    def send_last_blobs(self, rng: Random) -> None:
        """Stores a blob next to each stranger who is still connected. After the healing, none may get it."""
        for box, region in self._watched.copy():
            with suppress(OSError):
                self._store(self._testbed.pick(rng, region), box)

    def claim_all(self, rng: Random) -> None:
        """Asks for every name in every region, with the stranger's key and then with the owner's."""

        def claim(node: Node, box: Mailbox) -> None:
            with suppress(OSError):
                self._enter(node, box, seconds=15).close()
            self._prove(node, box, seconds=15)

        boxes, regions = self._established + self._new, self._testbed.clusters
        self._workers.each(claim, [(self._testbed.pick(rng, region), box) for box in boxes for region in regions])

    def _likely_forgotten(self, rng: Random) -> Mailbox:
        return rng.choice(self._not_backed_up if rng.random() < 0.7 else self._established + self._new)

    def _intrude(self, rng: Random) -> None:
        youngest = self._new[-4:]
        box = rng.choice(youngest if youngest and rng.random() < 0.25 else self._established + self._new)
        self._stay_if_let_in(self._testbed.pick(rng), box)

    def _race_for_new_name(self, rng: Random) -> None:
        """The stranger comes only when the owner has its answer, so the owner's binding is always the older one."""
        time.sleep(NEW_NAME_SECONDS)
        box, home = Mailbox("keep", True, has_token=rng.random() < 2 / 3), self._testbed.pick(rng)
        with Reader(self._history, home, box) as owner:
            owner.note_bound()
        self._new.append(box)
        abroad = self._testbed.pick_abroad(rng, home)
        with suppress(OSError):
            self._stay_if_let_in(abroad, box)
        for node in (home, abroad):
            self._store(node, box)

    def _travel(self, rng: Random) -> None:
        self._prove(self._testbed.pick(rng), rng.choice(self._established + self._new))
        time.sleep(rng.random())

    def _prove(self, node: Node, box: Mailbox, seconds: float = 4) -> None:
        """Connects as the owner. Its blobs are not recorded, so they are still due at the last visit."""
        opened = self._history.now()
        with MailboxClient(node, key=box.key, seconds=seconds, features=["answers"], **box.names) as owner:
            note_claim(self._history, "register", owner, box, opened)

    def _enter(self, node: Node, box: Mailbox, seconds: float = 4) -> Reader:
        return Reader(self._history, node, box, role="stranger", seconds=seconds, second_key=self._key)

    def _stay_if_let_in(self, node: Node, box: Mailbox) -> None:
        reader, place = self._enter(node, box), (box, node.cluster)
        if place not in self._watched and self._places.acquire(blocking=False):
            self._watched.add(place)
            self._workers.once(self._linger, reader, place)
        else:
            with reader:
                reader.read(0.3)

    def _linger(self, reader: Reader, place: tuple[Mailbox, str]) -> None:
        with reader:
            while self._workers.is_running and not reader.has_ended:
                reader.read(1)
        self._watched.discard(place)
        self._places.release()

    def _store(self, node: Node, box: Mailbox) -> None:
        with Sender(self._history, node) as sender:
            sender.put(box, new_blob())
