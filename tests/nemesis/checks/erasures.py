"""In a federation, nothing that was erased or purged is delivered by a region that can reach another.

`mailboxes.py` admits a purged blob near any fault. This rule asks whether the fault can have kept the news from the
node that delivered the blob. A restart or a restore cannot, because a starting node first asks the other regions.
"""

import math
from collections.abc import Iterator

from tests.nemesis.checks.mailboxes import Purge, purges_by_mailbox
from tests.nemesis.checks.ownership import Event
from tests.nemesis.checks.run import DISASTERS, Fault, Finding, Run
from tests.nemesis.clients.dcp import ACCEPTED, REFUSED
from tests.nemesis.history import group_by
from tests.nemesis.timing import JOIN_SECONDS

# A cut that ends so soon after a node's start leaves it enough time to hear the others before it gives up.
SHORT_CUT_SECONDS = 5
# While these faults start a node, all nodes of the other regions run.
RESTARTS = {"kill", "drain", *DISASTERS}


def check(run: Run) -> Iterator[Finding]:
    if run.is_federation:
        erasures = Erasures(run)
        for delivery in run.of["deliver"]:
            yield from erasures.check_delivery(delivery)
    for fault, reads, claims in _first_visits(run):
        if not (reads and claims):
            yield Finding("a region was not tried after its return", _describe(fault, reads, claims))


def summary(run: Run) -> list[str]:
    return [_describe(*visits) for visits in _first_visits(run)]


def _describe(fault: Fault, reads: list[float], claims: list[float]) -> str:
    read, claimed = (f"{len(times)} from {min(times):.1f} s" if times else "none" for times in (reads, claims))
    return f"after the {fault.name} of {fault.region}, reads of deleted mailboxes: {read}; second keys: {claimed}"


def _first_visits(run: Run) -> Iterator[tuple[Fault, list[float], list[float]]]:
    """For each disaster, the seconds after the region's start at which it answered readers and second keys."""
    purges = purges_by_mailbox(run)
    reads = [event for event in run.of["open"] if event["box"].startswith("erase")]
    reads = [event for event in reads if any(one.answered < event["opened"] for one in purges[event["box"]])]
    claims = [event for event in run.of["squat"] if event["said"] in (ACCEPTED, REFUSED)]

    def delays(fault: Fault, events: list[Event]) -> list[float]:
        times = [event["t"] for event in events if run.cluster_of[event["node"]] == fault.region]
        return [time - fault.replaced for time in times if fault.replaced < time < run.settled_by(fault.over)]

    return ((fault, delays(fault, reads), delays(fault, claims)) for fault in run.disasters)


class Erasures:
    def __init__(self, run: Run) -> None:
        self._run, self._purges = run, purges_by_mailbox(run)
        self._starts = group_by("node", run.of["started"])
        sends = group_by("blob", run.of["send"])
        # An attempt that had no answer may be stored after the purge, so repeated blobs prove nothing.
        self._stored = {event["blob"]: event for event in run.of["stored"] if len(sends[event["blob"]]) == 1}

    def check_delivery(self, delivery: Event) -> Iterator[Finding]:
        run, node, stored = self._run, delivery["node"], self._stored.get(delivery["blob"])
        for purge in self._purges[delivery["box"]]:
            is_covered = stored and stored["t"] < purge.asked and purge.answered < delivery["opened"]
            if is_covered and self._must_know(purge, delivery):
                kind = f"{purge.verb} blob delivered by a region that can reach another"
                text = f"{delivery['blob']} of {delivery['box']} at {node} in {run.cluster_of[node]}"
                yield run.finding(kind, delivery["t"], delivery["t"], f"{text}, stored at {stored['node']}, {purge}")
                return

    def _must_know(self, purge: Purge, delivery: Event) -> bool:
        run, node, now = self._run, delivery["node"], delivery["t"]
        origin, region = run.cluster_of[purge.node], run.cluster_of[node]
        if run.forgot(purge.node, purge.answered, min(now, self._passed_on_by(purge, {origin}))):
            return False
        known = self._passed_on_by(purge, {origin, region})
        for fault in run.disasters:
            is_forgotten = fault.region == region and fault.loses(purge.answered, now)
            if is_forgotten and not self._regions_in_reach(node, fault.replaced, now):
                known = max(known, run.settled_by(fault.replaced, {region}))
        return known < delivery["opened"] or self._has_asked_at_start(node, purge, now)

    def _passed_on_by(self, purge: Purge, regions: set[str]) -> float:
        """The time by which a purge has spread, as far as that depends on these regions."""
        faults = [one for one in self._run.faults_between(purge.asked, purge.answered) if one.concerns(regions)]
        return self._run.settled_by(purge.answered, regions) if faults and not purge.is_confirmed else purge.answered

    def _has_asked_at_start(self, node: str, purge: Purge, now: float) -> bool:
        """Whether the node started after the purge, with nothing between it and the region that had answered."""
        run, origin = self._run, self._run.cluster_of[purge.node]
        started = max((start["t"] for start in self._starts[node] if start["t"] < now), default=-math.inf)
        if started < purge.answered or origin == run.cluster_of[node]:
            return False
        faults = run.faults_between(started, started, 0)
        if not faults or faults[0].name not in RESTARTS or len(run.faults_between(started, faults[0].over, 0)) > 1:
            return False
        return not faults[0].region or origin in self._regions_in_reach(node, started, now)

    def _regions_in_reach(self, node: str, started: float, now: float) -> set[str]:
        """The other regions from which no fault kept a node while it waited for them at its start."""
        run = self._run
        regions = set(run.cluster_of.values()) - {run.cluster_of[node]}
        for cut in run.of["out-of-reach"]:
            if cut["since"] < min(now, started + JOIN_SECONDS) and cut["t"] > started + SHORT_CUT_SECONDS:
                for these, those in (cut["sides"], reversed(cut["sides"])):
                    regions -= {run.cluster_of[other] for other in those if node in these}
        return regions
