"""Works out when each region must know the owner of a name, and where a second key may have won it for good.

The load lets a second key ask only for names whose owner already has its answer, so the owner's binding is the older.
"""

import math
from collections import defaultdict
from typing import Any

from tests.nemesis.checks.run import Fault, Run
from tests.nemesis.clients.dcp import REFUSED
from tests.nemesis.timing import SPREAD_SECONDS

Event = dict[str, Any]

# These are the excuses. `admissions.py` gives the reason for each.
YOUNG = "young name had two users"
WRONG_CLOCK = "young name stays with the second key"
WIPED = "young name lost with its disk"


class Ownership:
    def __init__(self, run: Run) -> None:
        self._run = run
        # For each name, this has the owner's binding in each region in which the owner made one.
        self._homes: dict[str, dict[str, Event]] = defaultdict(dict)
        for event in run.of["bound"]:
            self._homes[event["name"]].setdefault(self._region(event), event)
        # An attempt that had no answer may have bound the name too.
        self._attempts: dict[str, list[Event]] = defaultdict(list)
        self._lost: dict[tuple[str, str], tuple[float, str]] = {}
        for squat in sorted(run.of["squat"], key=lambda event: event["opened"]):
            if squat["said"] != REFUSED:
                self._attempts[squat["name"]].append(squat)
                self._note_lasting_effect(squat)

    def is_home(self, name: str, region: str) -> bool:
        return region in self._homes[name]

    def was_contested(self, name: str, till: float) -> bool:
        return any(squat["opened"] <= till for squat in self._attempts[name])

    def excuse(self, name: str, region: str, since: float, till: float) -> str | None:
        """Says why a region may have been wrong about the owner in this time, or returns None."""
        return self._passing_excuse(name, region, since, till) or self.lasting_excuse(name, region, till)

    def lasting_excuse(self, name: str, region: str, till: float = math.inf) -> str | None:
        since, excuse = self._lost.get((name, region), (math.inf, None))
        return excuse if since <= till else None

    def _passing_excuse(self, name: str, region: str, since: float, till: float) -> str | None:
        run, homes = self._run, self._homes[name]
        if region in homes:
            # The nodes of a healthy cluster ask each other, and those of a database share their bindings.
            is_young = since < self._spread_by(homes[region]["t"])
            has_fault = bool(run.faults_between(since, till))
            return YOUNG if is_young and has_fault and region != run.database_cluster else None
        return YOUNG if since < self._established_by(self._first_binding(name)) else None

    def _note_lasting_effect(self, squat: Event) -> None:
        run, name, since = self._run, squat["name"], squat["opened"]
        excuse = self._passing_excuse(name, self._region(squat), since, squat["t"])
        if self._was_wiped_while_young(name, squat["t"]) or self._met_disaster_while_young(name):
            cause = WIPED
        elif excuse == YOUNG and run.skew:
            cause = WRONG_CLOCK
        else:
            return
        for region in set(run.cluster_of.values()):
            self._lost.setdefault((name, region), (since, cause))

    def _was_wiped_while_young(self, name: str, till: float) -> bool:
        """Whether a fault may have kept a binding on one disk, which was wiped before that fault had settled."""
        run, binding = self._run, self._first_binding(name)
        ends = [fault.over + run.settle for fault in run.faults_between(binding["t"], binding["t"])]
        return bool(ends) and run.was_wiped(binding["node"], binding["t"], min(till, max(ends)))

    def _met_disaster_while_young(self, name: str) -> bool:
        """Whether the owner's region lost the binding before it must have been copied to any other."""
        run, binding = self._run, self._first_binding(name)
        faults = [fault for fault in run.faults if fault.concerns({self._region(binding)})]
        return run.lost_in_disaster(binding["node"], binding["t"], self._spread_by(binding["t"], faults))

    def _established_by(self, binding: Event) -> float:
        """A region that is down in a disaster delays no binding of the others, because it must ask when it returns."""
        copied, home = binding["t"] + SPREAD_SECONDS, {self._region(binding)}
        faults = [fault for fault in self._run.faults if fault.concerns(home) or fault.replaced < copied]
        return copied if self._spread_by(binding["t"], faults) == copied else self._spread_by(binding["t"])

    def _spread_by(self, since: float, faults: list[Fault] | None = None) -> float:
        """The end of the first stretch that is free of faults and their effects, and long enough to copy a binding."""
        for fault in self._run.faults if faults is None else faults:
            if fault.began <= since + SPREAD_SECONDS:
                since = max(since, fault.over + self._run.settle)
        return since + SPREAD_SECONDS

    def _first_binding(self, name: str) -> Event:
        return next(iter(self._homes[name].values()))

    def _region(self, event: Event) -> str:
        return str(self._run.cluster_of[event["node"]])
