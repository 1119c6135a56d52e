"""A vault's name stays with the key that bound it. `regions.py` checks this in a federation."""

import math

from tests.nemesis.checks.run import Finding
from tests.nemesis.clients.dcp import ACCEPTED, REFUSED
from tests.nemesis.timing import SPREAD_SECONDS


def check(run):
    names = Names(run)
    for squat in run.of["squat"]:
        yield from names.check_squat(squat)
    for registration in run.of["register"]:
        yield from names.check_registration(registration)
    for session in run.of["vault-session"]:
        if session["role"] == "stranger" and session["is_last"]:
            text = f"{_where(session)} since {session['opened']:.1f}"
            finding = Finding("second key still registered after healing", text)
            yield names.explain(session, finding)


def _where(event):
    return f"{event['name']} at {event['node']}"


class Names:
    def __init__(self, run):
        self._run = run
        # The time at which the owner's key was first accepted, by name.
        self._bound = {}
        self._bound_at: dict[str, str] = {}
        accepted = [event for event in run.of["register"] if event["said"] == ACCEPTED]
        for event in sorted(run.of["bound"] + accepted, key=lambda event: event["t"]):
            self._bound.setdefault(event["name"], event["t"])
            self._bound_at.setdefault(event["name"], event["node"])
        # The time from which the second key may rightly have won for good, by name.
        self._lost = {}
        for squat in run.of["squat"]:
            if self._may_win(squat):
                self._lost.setdefault(squat["name"], squat["opened"])

    def _is_young(self, event):
        """Whether a fault came before the binding had spread. It need not spread within one of two databases."""
        run, since = self._run, self._bound.get(event["name"])
        if since is None or (run.has_two_databases and event["node"] in run.sharers(self._bound_at[event["name"]])):
            return False
        return bool(run.faults_between(since, since + SPREAD_SECONDS))

    def _may_win(self, squat):
        """An attempt that had no answer may have bound the name too."""
        run = self._run
        if squat["said"] == REFUSED or not run.faults_between(squat["opened"], squat["t"]):
            return False
        return bool(run.skew) and self._is_young(squat)

    def explain(self, event, finding):
        """Gives a finding the kind of its cause, if the second key has won the name before."""
        if self._lost.get(event["name"], math.inf) > event["t"]:
            return finding
        return Finding("young vault name stays with the second key", f"{finding.kind}: {finding.text}")

    def _finding(self, kind, event):
        return self.explain(event, self._run.finding(kind, event["opened"], event["t"], _where(event)))

    def check_squat(self, squat):
        if squat["said"] == ACCEPTED:
            yield self._finding(f"{'young ' if self._is_young(squat) else ''}vault name taken by a second key", squat)

    def check_registration(self, registration):
        said = registration["said"]
        if said == REFUSED:
            yield self._finding("vault refused its own name", registration)
        elif said != ACCEPTED and registration["t"] > self._run.first_last_visit:
            yield Finding("vault cannot register after healing", f"{_where(registration)}: {said}")
