"""A history, indexed for the checks, and the findings that they make of it."""

import math
from dataclasses import dataclass
from typing import NamedTuple

from tests.nemesis.history import group_by
from tests.nemesis.timing import settle_seconds

PLANNED = {"join", "leave", "grow"}
ORDERLY = PLANNED | {"drain"}
DISASTERS = {"rebuild", "restore"}


class Fault(NamedTuple):
    """A disaster has a `region`, whose stores were `replaced` with ones that have only what was there at `backup`."""

    name: str
    began: float
    over: float
    region: str | None = None
    replaced: float = math.inf
    backup: float = -math.inf

    def concerns(self, regions: set[str] | None) -> bool:
        """A disaster does not disturb other regions among themselves. Any other fault may."""
        return not regions or not self.region or self.region in regions

    def loses(self, written: float, till: float) -> bool:
        return self.backup < written < self.replaced < till


@dataclass
class Finding:
    """Something that contradicts a promise, unless `admissions.py` has a reason for it.

    `phase` is "calm" if no fault was in effect or just over, "planned" if nodes only joined or left, and otherwise
    "fault". It is None where that makes no difference.
    """

    kind: str
    text: str
    phase: str | None = None

    @property
    def title(self):
        return f"{self.kind}/{self.phase}" if self.phase else self.kind


class Run:
    """`of` lists the events of each kind in the order of their times."""

    def __init__(self, events):
        self.of = group_by("is", sorted(events, key=lambda event: event["t"]))
        setup = self.of["setup"][0]
        self.setup, self.skew, self.database_cluster = setup["setup"], setup["skew"], setup.get("database_cluster")
        self.moves_blobs = setup.get("small_stores", False)
        self.is_federation = self.setup == "federation"
        self.has_two_databases = self.setup == "two-postgres"
        self.uses_library = bool(self.of["library"])
        self.has_busy_vaults = bool(self.of["busy-vaults"])
        self.settle = settle_seconds(self.setup)
        self.cluster_of = {event["node"]: event["cluster"] for event in self.of["node"]}
        self.database_of = {event["node"]: event.get("database") for event in self.of["node"]}
        ends = {event["number"]: event["t"] for event in self.of["fault-over"]}
        faults = [Fault(event["fault"], event["t"], ends.get(event["number"], math.inf)) for event in self.of["fault"]]
        self.faults = [self._with_region(fault) for fault in faults if fault.name != "none"]
        self.disasters = [fault for fault in self.faults if fault.region]
        visits = [event["t"] for event in self.of["last-visit"]] or [math.inf]
        self.first_last_visit, self.second_last_visit = visits[0], visits[-1]

    def _with_region(self, fault: Fault) -> Fault:
        for event in self.of["region-replaced"]:
            if fault.name in DISASTERS and fault.began <= event["t"] <= fault.over:
                backup = self.of["backup"][0]["t"] if fault.name == "restore" else -math.inf
                return fault._replace(region=event["region"], replaced=event["t"], backup=backup)
        return fault

    def settled_by(self, since: float, regions: set[str] | None = None) -> float:
        """The end of the first stretch without faults that is long enough for these regions, or all, to settle."""
        due = since + self.settle
        for fault in self.faults:
            if fault.began <= due and fault.concerns(regions):
                due = max(due, fault.over + self.settle)
        return due

    def faults_between(self, since, till, aftermath=None):
        """The faults in effect in this time, or up to `aftermath` seconds before it. That is `settle` by default."""
        aftermath = self.settle if aftermath is None else aftermath
        return [fault for fault in self.faults if fault.began <= till and since <= fault.over + aftermath]

    def was_orderly(self, since: float, till: float) -> bool:
        """Whether nothing has failed in this time or shortly before. Nodes may have joined, drained or left."""
        return all(fault.name in ORDERLY for fault in self.faults_between(since, till))

    def had_outage(self, at: float) -> bool:
        """Whether a store may have been out of reach at this time."""
        return any(fault.name not in PLANNED for fault in self.faults_between(at, at))

    def uses_database(self, node: str) -> bool:
        return self.setup == "postgres" or self.cluster_of.get(node, "") == self.database_cluster

    def sharers(self, node: str) -> set[str]:
        """With two databases, all nodes of this node's database. Otherwise only the node itself."""
        if not self.has_two_databases:
            return {node}
        return {other for other, database in self.database_of.items() if database == self.database_of[node]}

    def was_wiped(self, node, since, till=math.inf):
        """Whether the node lost its store in this time. A node of a database has none to lose."""
        wipes = [] if self.uses_database(node) else self.of["wiped"]
        return any(wipe["node"] == node and since < wipe["t"] < till for wipe in wipes)

    def lost_in_disaster(self, node: str, written: float, till: float = math.inf) -> bool:
        return any(fault.region == self.cluster_of[node] and fault.loses(written, till) for fault in self.disasters)

    def forgot(self, node: str, written: float, till: float = math.inf) -> bool:
        """Whether a wipe or a disaster before `till` took what the node had written at that time."""
        return self.was_wiped(node, written, till) or self.lost_in_disaster(node, written, till)

    def finding(self, kind, since, till, text):
        """A finding about this time, which says what the faults were doing."""
        faults = self.faults_between(since, till)
        active = "+".join(fault.name for fault in faults if since <= fault.over)
        context = active or (f"{since - faults[-1].over:.1f} s after {faults[-1].name}" if faults else "calm")
        phase = "calm" if not faults else "planned" if {fault.name for fault in faults} <= PLANNED else "fault"
        return Finding(kind, f"t={till:.1f} [{context}] {text}", phase)
