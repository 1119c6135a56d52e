"""Senders, recipients and strangers.

| kind of mailbox | its recipient                                    |
| stay            | stays connected, or moves from region to region  |
| visit           | connects, reads, acknowledges and goes           |
| purge           | acknowledges nothing, and purges again and again |
| once            | purges once, between two blobs                   |
| keep            | has proven its key, and reads only at the end    |
| erase           | is erased or purges, as `erasures.py` describes  |
"""

import itertools
import math
import time
from concurrent.futures import ThreadPoolExecutor
from random import Random

from tests.nemesis.checks.run import Run
from tests.nemesis.clients.mailbox import new_name
from tests.nemesis.history import group_by
from tests.nemesis.load.sessions import Mailbox, NotOwnerError, Reader, Sender, new_blob
from tests.nemesis.load.travel import journey

SENDERS = 4
STRANGERS = 3
# So many sessions of each stranger stay open after they got a blob.
LINGERING_SESSIONS = 6
PATIENT_STRANGER_SECONDS = 15
VISITORS_AT_ONCE = 48


class Outbox:
    """A sender's name, and the mailbox and blob of the message that has no answer yet."""

    def __init__(self):
        self.name = new_name()
        self.unanswered = None


class MailboxLoad:
    def __init__(self, testbed, workers, rate, churners):
        self._testbed, self._history, self._workers, self._rate = testbed, testbed.history, workers, rate
        self._busy = [Mailbox(kind, n % 2 == 1) for kind in ("stay", "visit", "purge") for n in range(4)]
        self.kept = [Mailbox("keep", True, has_token=n % 3 == 2) for n in range(18)]
        self._churned = [Mailbox("purge", n % 2 == 0) for n in range(churners)]
        self._purged_once = []
        self._travellers = self._busy[:2] if testbed.is_federation else []
        # `RivalLoad` adds the mailboxes that it binds during the run.
        self.bound_later = []
        # `ErasureLoad` adds its users.
        self.to_be_erased = []

    def prepare(self, rng):
        """Proves the keys, and puts a blob for each kept mailbox on each node."""
        for box in self._busy + self.kept + self._churned:
            if box.key:
                with self._reader(rng, box, seconds=20) as reader:
                    reader.note_bound()
        for node in self._testbed.nodes:
            with Sender(self._history, node, seconds=20) as sender:
                if not all(sender.put(box, new_blob()) == "Stored" for box in self.kept):
                    raise RuntimeError(f"{node} did not store a blob before the first fault")

    def start(self):
        workers = self._workers
        for outbox in (Outbox() for _ in range(SENDERS)):
            workers.repeat(lambda outbox=outbox: self._has_work(outbox), self._send, outbox)
        for box in self._busy:
            if box in self._travellers:
                workers.while_running(self._travel, box)
            elif box.kind == "stay":
                workers.while_running(self._stay, box)
            else:
                workers.while_sending(self._visit if box.kind == "visit" else self._look_and_purge, box)
        for box in self._churned:
            workers.while_sending(self._churn, box)
        for _ in range(STRANGERS):
            workers.while_sending(self._intrude, itertools.count())
        workers.while_sending(self._intrude_patiently)
        workers.while_sending(self._purge_between_two_blobs)

    def _reader(self, rng, box, **options):
        return Reader(self._history, self._testbed.pick(rng), box, **options)

    def _store_one(self, node, box):
        with Sender(self._history, node) as sender:
            sender.put(box, new_blob())

    def _has_work(self, outbox):
        return self._workers.is_sending or outbox.unanswered

    def _send(self, rng, outbox):
        """Sends on one connection. As the manual says, a message without an answer is repeated on the next."""
        with Sender(self._history, self._testbed.pick(rng), outbox.name) as sender:
            boxes = [*rng.sample(self._busy, 4), rng.choice(self.kept)]
            for _ in range(rng.randint(5, 40)):
                if not sender.is_greeted or not self._has_work(outbox):
                    return
                outbox.unanswered = outbox.unanswered or (rng.choice(boxes), new_blob())
                if not sender.put(*outbox.unanswered):
                    return
                outbox.unanswered = None
                time.sleep(rng.uniform(0, 2 * SENDERS / self._rate))

    def _stay(self, rng, box):
        self._receive(self._testbed.pick(rng), box)

    def _travel(self, rng: Random, box: Mailbox) -> None:
        for node, until in journey(self._testbed, rng, self._workers):
            self._receive(node, box, until)

    def _receive(self, node, box, until=math.inf):
        with Reader(self._history, node, box) as reader:
            while self._workers.may_stay(until) and not reader.has_ended:
                reader.read(0.25)
                reader.acknowledge_all(60)
            reader.note("close", is_last=not self._workers.is_running)

    def _visit(self, rng, box):
        with self._reader(rng, box) as reader:
            reader.read(rng.uniform(0.2, 0.8))
            reader.acknowledge_all(15)
        time.sleep(rng.random())

    def _look_and_purge(self, rng, box):
        with self._reader(rng, box) as reader:
            reader.read(rng.uniform(0.2, 0.6))
            if rng.random() < 1 / 3:
                reader.empty()
        time.sleep(rng.random())

    def _prefer(self, rng, node):
        """Picks `node` every second time, if it runs."""
        return node if node and rng.random() < 0.5 and node.runs() else self._testbed.pick(rng)

    def _churn(self, rng, box):
        """Stores, purges at any node, and looks at once. It prefers the node that has joined last."""
        holder = self._prefer(rng, self._testbed.nodes[-1])
        self._store_one(holder, box)
        with self._reader(rng, box) as reader:
            reader.empty()
        with Reader(self._history, self._prefer(rng, holder), box) as reader:
            reader.read(0.1)

    def _purge_between_two_blobs(self, rng):
        """Leaves a mailbox in which exactly the second blob must be found at the end.

        In other mailboxes, the next purge hides one that has deleted too much or too little.
        """
        box = Mailbox("once", is_proven=rng.random() < 0.5)
        self._purged_once.append(box)
        holder, purger = (self._prefer(rng, self._testbed.skewed_node) for _ in range(2))
        self._store_one(holder, box)
        with Reader(self._history, purger, box) as reader:
            is_answered = reader.empty()
        if is_answered:
            self._store_one(holder, box)
        time.sleep(rng.random())

    def _intrude(self, rng, successes):
        """Connects without a proof under a name that a key owns, and stays if it gets a blob."""
        reader = self._reader(rng, rng.choice(self.kept), role="stranger")
        reader.read(0.5)
        if reader.blobs and next(successes) < LINGERING_SESSIONS:
            self._workers.once(self._linger, reader)
        else:
            reader.close()

    def _intrude_patiently(self, rng):
        """Stays without having got a blob, until the node has given up asking for the key, or the fault is over."""
        reader = self._reader(rng, rng.choice(self.kept), role="stranger")
        self._workers.once(self._linger, reader, PATIENT_STRANGER_SECONDS)
        time.sleep(0.5)

    def _linger(self, reader, seconds=math.inf):
        deadline = time.monotonic() + seconds
        with reader:
            while self._workers.is_running and not reader.has_ended and time.monotonic() < deadline:
                reader.read(1)

    def visit_all(self, rng):
        """Visits each mailbox twice: all that is left must come at the first visit, and nothing at the second."""
        boxes = self._busy + self.kept + self._churned + self._purged_once + self.bound_later + self.to_be_erased
        for due in (self._undelivered(boxes), [set()] * len(boxes)):
            self._history.note("last-visit")
            # Another region may have given a token away, which is for the checks of names to judge.
            nodes = [self._testbed.pick(rng, box.home if box.has_token else None) for box in boxes]
            with ThreadPoolExecutor(VISITORS_AT_ONCE) as pool:
                list(pool.map(self._last_visit, nodes, boxes, due))

    def _undelivered(self, boxes):
        """For each mailbox, the blobs that are worth waiting for: those stored since its last purge, and never read."""
        run = Run(self._history.events)
        lost = {event["blob"] for event in run.of["stored"] if run.lost_in_disaster(event["node"], event["t"])}
        events = group_by("box", [event for event in self._history.events if "box" in event])
        return [_undelivered_blobs(events[box.label]) - lost for box in boxes]

    def _last_visit(self, node, box, due):
        is_contested = self._testbed.is_federation and box.has_token
        try:
            with Reader(self._history, node, box, seconds=20, is_contested=is_contested, answers=True) as reader:
                reader.read_until_it_has(due, 12)
                reader.read(2)
                reader.acknowledge_all(30)
                if reader.has_whole_backlog:
                    reader.note("read-to-end")
        except NotOwnerError:
            # The history has the refusal already.
            pass
        except OSError as error:
            self._history.trouble("recipient cannot connect after healing", f"{box.label} at {node}: {error}")


def _undelivered_blobs(events):
    blobs = set()
    for event in events:
        if event["is"] == "purge":
            blobs.clear()
        elif event["is"] == "stored":
            blobs.add(event["blob"])
    return blobs - {event["blob"] for event in events if event["is"] == "deliver" and event["role"] == "owner"}
