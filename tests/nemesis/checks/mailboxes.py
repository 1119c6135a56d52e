"""Every stored blob reaches its recipient in order, until it is acknowledged or purged, and reaches nobody else."""

import math
from collections import defaultdict
from typing import NamedTuple

from tests.nemesis.checks.admissions import admission
from tests.nemesis.checks.ownership import Ownership
from tests.nemesis.checks.run import Finding, Run
from tests.nemesis.history import group_by


class Purge(NamedTuple):
    """`answered` is infinite for a purge without an answer. An erasure `is_confirmed` if every region has it."""

    node: str
    asked: float
    answered: float
    verb: str
    is_confirmed: bool

    def __str__(self):
        return f"{self.verb} at {self.node} {self.asked:.2f}-{self.answered:.2f}"


def purges_by_mailbox(run: Run) -> dict[str, list[Purge]]:
    answers, purges = {event["session"]: event for event in run.of["purged"]}, defaultdict(list)
    for event in run.of["purge"]:
        answer = answers.get(event["session"], {"t": math.inf})
        verb, is_confirmed = "erased" if event.get("role") == "operator" else "purged", bool(answer.get("is_confirmed"))
        purges[event["box"]].append(Purge(event["node"], event["t"], answer["t"], verb, is_confirmed))
    return purges


def check(run):
    blobs = Blobs(run)
    for delivery in run.of["deliver"]:
        yield from blobs.check_delivery(delivery)
    for blob in blobs.stored:
        yield from blobs.check_arrival(blob)


class Blobs:
    """Follows the deliveries in the order of their times. After the last, it can say which blobs are missing."""

    def __init__(self, run):
        self._run = run
        self._sends = group_by("blob", run.of["send"])
        self.stored = {blob: events[0] for blob, events in group_by("blob", run.of["stored"]).items()}
        self._failed = {event["blob"] for event in run.of["failed"]}
        self._acked = {blob: event for event in reversed(run.of["acked"]) for blob in event["blobs"]}
        self._purges = purges_by_mailbox(run)
        self._ownership = Ownership(run) if run.is_federation else None
        self._connected_to_the_end = {event["box"]: event["opened"] for event in run.of["close"] if event["is_last"]}
        self._read_to_end = group_by("box", run.of["read-to-end"])
        self._first_delivery = {}
        self._on_connection = set()
        # For each mailbox and connection of a sender, the latest send that has been delivered.
        self._newest = {}

    def check_delivery(self, delivery):
        blob, sends = delivery["blob"], self._sends[delivery["blob"]]
        if not sends or sends[0]["box"] != delivery["box"]:
            yield Finding("blob that nobody sent to this mailbox", f"{blob} of {delivery['box']} at {delivery['node']}")
        elif delivery["role"] == "stranger":
            # In a federation, `regions.py` judges these.
            if not self._run.is_federation:
                detail = f"connected since {delivery['opened']:.1f}"
                yield self._finding("stranger read a bound mailbox", delivery, detail)
        elif (delivery["session"], blob) in self._on_connection:
            yield self._finding("blob twice on one connection", delivery, f"connected since {delivery['opened']:.1f}")
        else:
            self._on_connection.add((delivery["session"], blob))
            yield from self._check_acknowledged(delivery)
            yield from self._check_purged(delivery)
            yield from self._check_order(delivery)
            self._first_delivery.setdefault(blob, delivery)

    def _finding(self, kind, delivery, detail):
        sends = self._sends[delivery["blob"]]
        text = f"{delivery['blob']} of {delivery['box']} at {delivery['node']}"
        text += f", sent to {'+'.join(send['node'] for send in sends)} at {sends[0]['t']:.2f}, {detail}"
        return self._run.finding(kind, delivery["t"], delivery["t"], text)

    def _check_acknowledged(self, delivery):
        ack = self._acked.get(delivery["blob"])
        if ack and ack["t"] < delivery["opened"]:
            detail = f"acknowledged at {ack['node']} at {ack['t']:.1f}"
            finding = self._finding("acknowledged blob came back", delivery, detail)
            # A store that binds the name to another key ignores the acknowledgment.
            stays = any(self._is_for_second_key(send["box"], send["node"]) for send in self._sends[delivery["blob"]])
            yield Finding("blob stayed with the second key", finding.text) if stays else finding

    def _check_purged(self, delivery):
        """A purge covers the blobs that were stored before it was asked for, in sessions that open after its answer."""
        run, stored = self._run, self.stored.get(delivery["blob"])
        since = stored["t"] if stored else math.inf
        purges = [
            one for one in self._purges[delivery["box"]] if since < one.asked and one.answered < delivery["opened"]
        ]
        if not purges:
            return
        # The record of a purge is in the store, where each of its nodes finds it.
        here = [
            one
            for one in purges
            if one.node in run.sharers(delivery["node"]) and not run.forgot(one.node, one.answered, delivery["t"])
        ]
        purgers = {purge.node for purge in purges}
        if len(self._sends[delivery["blob"]]) > 1:
            yield self._finding("purged blob came back as a repeat", delivery, purges[-1])
        elif here:
            yield self._finding("node delivered a blob that it had purged", delivery, here[-1])
        elif run.has_two_databases and purgers & run.sharers(stored["node"]):
            yield self._finding("purged blob came back from the database that purged it", delivery, purges[-1])
        elif all(self._is_lost_with_its_disk(purge, delivery) for purge in purges):
            yield Finding("purge lost with its disk", f"{delivery['blob']} of {delivery['box']}, {purges[-1]}")
        else:
            yield self._finding("purged blob came back", delivery, purges[-1])

    def _is_lost_with_its_disk(self, purge, delivery):
        """Whether a fault kept the purge from spreading, and its node lost it before that fault had settled."""
        faults = self._run.faults_between(purge.asked, purge.answered)
        till = min(self._run.settled_by(purge.asked), delivery["t"])
        return bool(faults) and self._run.forgot(purge.node, purge.answered, till)

    def _check_order(self, delivery):
        """Only the first delivery of a blob that was sent once has a place in its sender's order."""
        blob, (send, *repeats) = delivery["blob"], self._sends[delivery["blob"]]
        # A database may commit a blob some time after its node has given up.
        has_failed = self._run.uses_database(send["node"]) and blob in self._failed
        if blob in self._first_delivery or repeats or has_failed:
            return
        connection = (send["box"], send["session"])
        newest = self._newest.get(connection, send)
        if newest["t"] <= send["t"]:
            # Blobs that have moved to a store are overtaken while that store is out of reach.
            if not (self._run.moves_blobs and self._run.had_outage(delivery["t"])):
                self._newest[connection] = send
        else:
            yield self._finding("order of one sender broken", delivery, f"came after {newest['blob']}")

    def check_arrival(self, blob):
        stored, delivery = self.stored[blob], self._first_delivery.get(blob)
        text = f"{blob} of {stored['box']}, stored at {stored['node']} at {stored['t']:.2f}"
        if not delivery:
            yield from (self._if_read(stored, finding) for finding in self._check_missing(stored, text))
        elif stored["box"].startswith("stay"):
            yield from self._check_promptness(stored, delivery, text)
        elif delivery["t"] > self._run.second_last_visit:
            yield self._if_read(stored, Finding("blob missing at a visit", text), self._run.second_last_visit)

    def _if_read(self, stored, finding, till=math.inf):
        """A blob is known to be missing only if a final visit before `till` has read its mailbox to the end."""
        was_read = any(stored["t"] < visit["opened"] < till for visit in self._read_to_end[stored["box"]])
        if was_read or admission(self._run, finding):
            return finding
        return Finding("stored blob could not be read in time", finding.text)

    def _check_missing(self, stored, text):
        """A purge may take whatever was sent before its answer, and a wipe whatever may have been on that disk."""
        run, sent, purges = self._run, self._sends[stored["blob"]][0]["t"], self._purges[stored["box"]]
        moves = [event for event in run.of["evacuated"] if event["t"] > stored["t"]]
        may_move = moves or any(node.get("moves_blobs") for node in run.of["node"])
        holders = run.cluster_of if may_move else [stored["node"]]
        if any(purge.answered >= sent for purge in purges) or any(run.was_wiped(node, sent) for node in holders):
            return
        # An evacuation writes the blob anew, on a node whose backup lacks it.
        if any(run.lost_in_disaster(stored["node"], write["t"]) for write in (stored, *moves)):
            return
        if stored["box"].startswith("once") and purges:
            yield Finding("purge deleted a later blob", f"{text}, {purges[-1]}")
        elif self._is_for_second_key(stored["box"], stored["node"]):
            yield Finding("blob stayed with the second key", text)
        else:
            yield Finding("stored blob lost", text)

    def _is_for_second_key(self, box: str, holder: str) -> bool:
        """Whether the holder's region may have given this routing token away for good. An id always wins."""
        region = self._run.cluster_of[holder]
        return bool(self._ownership and box.endswith("-token") and self._ownership.lasting_excuse(box, region))

    def _check_promptness(self, stored, delivery, text):
        since, due = self._connected_to_the_end.get(stored["box"]), self._run.settled_by(stored["t"])
        if delivery["t"] > self._run.first_last_visit and since is not None:
            yield Finding("blob not delivered to a connected recipient", f"{text}; connected since {since:.1f}")
        elif delivery["t"] > due:
            detail = f"came at {delivery['t']:.1f} at {delivery['node']}, due at {due:.1f}"
            yield Finding("blob late for a connected recipient", f"{text}, {detail}")
