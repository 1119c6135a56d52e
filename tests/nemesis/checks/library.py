"""Each message of the library arrives once and whole, and in the order that the library's README promises."""

import bisect
import itertools
import math
import operator
from collections import Counter
from collections.abc import Iterator
from typing import Any

from tests.nemesis.checks.run import Finding, Run

Event = dict[str, Any]

CLIENTS = ("node", "chromium")
# Each of these takes a node that a client uses, so a run that has one must show a reconnect.
DISCONNECTING = {"kill", "kill2", "drain", "blackout", "volume"}
# The library has at most so many blobs in flight to one recipient.
WINDOW = 128


def check(run: Run) -> Iterator[Finding]:
    for direction in _directions(run):
        yield from direction.check_sends()
        yield from direction.check_deliveries()
        yield from direction.check_order()
        yield from direction.check_group()
        yield from direction.check_attachments()
    for event in run.of["error"]:
        yield _judge_error(run, event)
    if len(run.of["send"]) != run.of["library"][0]["planned"]:
        yield Finding("not all messages were sent", summary(run))
    names = {name for pair in _pairs(run) for name in pair}
    if len(run.of["connected"]) <= len(names) and any(fault.name in DISCONNECTING for fault in run.faults):
        yield Finding("no fault hit a client", summary(run))


def summary(run: Run) -> str:
    return "\n".join([f"{len(run.faults)} faults", *(direction.summary() for direction in _directions(run))])


def _judge_error(run: Run, error: Event) -> Finding:
    kind, since = "the library reported an error", error["t"]
    if error.get("reason") == "unavailable":
        # It comes at the end of the backlog, and is about all the time since the handshake.
        handshakes = [event["t"] for event in run.of["connected"] if event["client"] == error["client"]]
        kind, since = "a store was unavailable", max((time for time in handshakes if time <= since), default=since)
    finding: Finding = run.finding(kind, since, error["t"], f"in {error['client']}: {error['what']}")
    return finding


def _pairs(run: Run) -> list[tuple[str, ...]]:
    """The names of each sender and its recipient."""
    return list(run.of["library"][0].get("directions", itertools.permutations(CLIENTS)))


def _directions(run: Run) -> list["Direction"]:
    return [Direction(run, *clients) for clients in _pairs(run)]


class Direction:
    """The messages of one client to the other. Their numbers count the calls of `send`."""

    def __init__(self, run: Run, sender: str, recipient: str) -> None:
        self._run, self._sender, self._recipient = run, sender, recipient
        self._sent = self._first_of_each("send", sender)
        self._stored = self._first_of_each("stored", sender)
        self._arrived = self._first_of_each("deliver", recipient)
        # Only these have the exact time of their answer.
        self._direct = [number for number in self._stored if not self._sent[number].get("isForGroup")]

    def check_sends(self) -> Iterator[Finding]:
        rejected = self._first_of_each("rejected", self._sender)
        for number, send in self._sent.items():
            if number in rejected:
                yield self._finding("send rejected", rejected[number], rejected[number]["what"])
            elif number not in self._stored:
                yield self._finding("send never settled", send, "has no outcome")
            elif number not in self._arrived:
                stored = self._stored[number]
                yield self._finding(f"message {self._fate('first', number)}", stored, f"stored at {stored['node']}")
        for first, second in itertools.pairwise(self._direct):
            if second < first:
                yield self._finding("message stored out of order", self._stored[second], f"after {first}")

    def check_deliveries(self) -> Iterator[Finding]:
        for delivery in self._events("deliver", self._recipient):
            send, first = self._sent.get(delivery["number"]), self._arrived[delivery["number"]]
            if not send or delivery["from"] != send["from"]:
                yield self._finding("message that its sender did not send", delivery, f"from {delivery['from']}")
            elif delivery is not first:
                yield self._finding("message twice", delivery, f"first at {first['t']:.1f}")
            elif delivery["digest"] != send["digest"]:
                yield self._finding("message damaged", delivery, f"{delivery['bytes']} of {send['bytes']} bytes")

    def check_order(self) -> Iterator[Finding]:
        for first, second in itertools.pairwise(sorted(self._arrived)):
            if self._arrived[first]["sequence"] >= self._arrived[second]["sequence"]:
                yield self._finding("sequence does not sort", self._arrived[second], f"is not above that of {first}")
        seen: list[int] = []
        for number in self._arrived:
            if number in self._stored:
                if overtakers := seen[bisect.bisect(seen, number) :]:
                    yield self._judge_overtaking(number, overtakers)
                bisect.insort(seen, number)

    def check_group(self) -> Iterator[Finding]:
        """The second device gets each lasting message for the group once. A notice may expire, but never doubles."""
        sent = [event for event in self._sent.values() if event.get("isForGroup")]
        due, got = (
            Counter((event["number"], event["from"], event["digest"]) for event in events)
            for events in (sent, self._events("copy", self._recipient))
        )
        for number, _, _ in due - got:
            yield Finding(f"copy {self._fate('second', number)}", f"message {number} from {self._sender}")
        for number, _, _ in got - due:
            yield Finding("copy twice or damaged", f"message {number} from {self._sender}")
        notices = Counter((event["as"], event["sequence"]) for event in self._events("notice", self._recipient))
        if sent and set(notices.values()) != {1}:
            yield Finding("notices twice or never", f"from {self._sender}: {notices.most_common(3)}")

    def check_attachments(self) -> Iterator[Finding]:
        """Both devices download each attachment once, whole and under its name."""
        facts = operator.itemgetter("name", "from", "digest")
        sent = self._events("attach", self._sender)
        due = Counter((device, *facts(event)) for event in sent for device in ("first", "second"))
        got = Counter((event["device"], *facts(event)) for event in self._events("download", self._recipient))
        for device, name, _, _ in due - got:
            yield Finding(f"attachment {self._fate(device, name)}", f"{name} from {self._sender}, {device} device")
        for device, name, _, _ in got - due:
            yield Finding("attachment twice or damaged", f"{name} from {self._sender}, {device} device")

    def summary(self) -> str:
        files = [number for number in self._stored if self._is_file(number)]
        interrupted = sum(len(self._offered_to(number)) > 1 for number in files)
        in_faults = sum(bool(self._run.faults_between(event["t"], event["t"], 0)) for event in self._stored.values())
        reconnects = len(self._events("connected", self._sender)[1:])
        copies, notices, fetched = (len(self._events(kind, self._recipient)) for kind in ("copy", "notice", "download"))
        return (
            f"from {self._sender}: {len(self._stored)} stored ({in_faults} in a fault), {len(self._arrived)} arrived, "
            f"among them {len(files)} files ({interrupted} across a change of node); {reconnects} reconnects; "
            f"{copies} copies for the group, {fetched} attachments and {notices} notices arrived"
        )

    def _fate(self, device: str, item: int | str) -> str:
        """Says why a device lacks the message of this number, or the attachment of this name."""
        found, gone, visits = (
            [event for event in self._events(kind, self._recipient) if event["device"] == device]
            for kind in ("found", "gone", "read-to-end")
        )
        stored = [event["t"] for event in self._events("stored-for-group", self._sender) if event["item"] == item]
        if device == "first" and isinstance(item, int):
            stored = [self._stored[item]["t"]]
        # The time of a visit is that of its beginning.
        was_read = any(time < visit["t"] for time in stored for visit in visits)
        was_found, is_gone = (any(event["item"] == item for event in events) for events in (found, gone))
        return "lost" if is_gone or (was_read and not was_found) else "could not be read in time"

    def _judge_overtaking(self, number: int, overtakers: list[int]) -> Finding:
        """Each message that came too early needs the excuse: it went to another node, and this one was out of reach."""
        delivery, node = self._arrived[number], self._stored[number]["node"]
        # The chunks of a file may lie at several nodes.
        holders = self._offered_to(number) if self._is_file(number) else {node}
        for later in overtakers:
            if not any(self._may_pass(later, holder) for holder in holders):
                detail = f"stored at {node}, came after {later}, stored at {self._stored[later]['node']}"
                return self._finding("message out of order", delivery, detail)
        detail = f"stored at {node}, came after {len(overtakers)} later ones"
        return self._finding("message overtaken while its node was out of reach", delivery, detail)

    def _may_pass(self, number: int, holder: str) -> bool:
        """Whether this message took a way around the holder, while the recipient's node could not read from that."""
        holders = self._run.sharers(holder)
        since, till = self._left_outbox(number), self._arrived[number]["t"]
        # A node without its volume is another store than the same node with it.
        swaps = [swap for swap in self._run.of["volume-back"] if swap["node"] == holder]
        is_swapped = any(swap["since"] <= till and since <= swap["t"] for swap in swaps)
        if self._offered_to(number) <= holders and not is_swapped:
            return False
        readers = self._nodes_of(self._recipient, since, till)
        for cut in self._run.of["out-of-reach"]:
            if cut["since"] <= till and since <= cut["t"] + self._run.settle:
                sides = itertools.permutations(cut["sides"])
                if any(holders.intersection(these) and self._are_behind(readers, those, holder) for these, those in sides):
                    return True
        return False

    def _are_behind(self, readers: set[str], side: list[str], holder: str) -> bool:
        """A node of another cluster may read through any node of the holder's."""
        cluster_of = self._run.cluster_of
        return any(reader in side or cluster_of[reader] != cluster_of[holder] for reader in readers)

    def _offered_to(self, number: int) -> set[str]:
        """The nodes that may have a copy, because a node can store a blob and die before it answers."""
        return self._nodes_of(self._sender, self._left_outbox(number), self._stored[number]["t"])

    def _left_outbox(self, number: int) -> float:
        """The library sends a message only when it is within the window, so no earlier fault is an excuse."""
        window = self._run.of["library"][0].get("window", WINDOW)
        before = self._direct[: bisect.bisect(self._direct, number - window)][-1:]
        return float(max([self._sent[number]["t"], *(self._stored[earlier]["t"] for earlier in before)]))

    def _nodes_of(self, client: str, since: float, till: float) -> set[str]:
        connections = itertools.pairwise([*self._events("connected", client), {"t": math.inf}])
        return {this["node"] for this, following in connections if this["t"] <= till and since <= following["t"]}

    def _is_file(self, number: int) -> bool:
        return bool(self._sent[number]["bytes"] == self._run.of["library"][0]["file_bytes"])

    def _events(self, kind: str, client: str) -> list[Event]:
        return [event for event in self._run.of[kind] if event["client"] == client]

    def _first_of_each(self, kind: str, client: str) -> dict[int, Event]:
        """The first such event of each message, in the order of their times."""
        firsts: dict[int, Event] = {}
        for event in self._events(kind, client):
            firsts.setdefault(event["number"], event)
        return firsts

    def _finding(self, kind: str, event: Event, detail: str) -> Finding:
        return Finding(kind, f"t={event['t']:.1f} message {event['number']} from {self._sender}: {detail}")
