"""In a federation, a vault's name, a mailbox id and a routing token stay with their owner in every region."""

from collections.abc import Iterator

from tests.nemesis.checks.ownership import Event, Ownership
from tests.nemesis.checks.run import Finding, Run
from tests.nemesis.clients.dcp import ACCEPTED, REFUSED
from tests.nemesis.history import group_by

VAULT_NAME = "vault name"


def check(run: Run) -> Iterator[Finding]:
    names = Names(run)
    for squat in run.of["squat"]:
        yield from names.check_squat(squat)
    for registration in run.of["register"]:
        yield from names.check_registration(registration)
    for session in run.of["vault-session"]:
        if session["role"] == "stranger" and session["is_last"]:
            yield names.judge_last_session(session)
    for delivery in run.of["deliver"]:
        if delivery["role"] == "stranger":
            yield names.judge_delivery(delivery)


def summary(run: Run) -> str:
    """Counts the attempts that put the copies to the test, so that a reader can tell how much a run proves."""
    ownership, counts = Ownership(run), {VAULT_NAME: 0, "mailbox id": 0, "routing token": 0}
    for squat in run.of["squat"]:
        place, time = (squat["name"], run.cluster_of[squat["node"]]), (squat["opened"], squat["t"])
        if run.faults_between(*time, 0) and not ownership.is_home(*place) and not ownership.excuse(*place, *time):
            counts[_what(squat)] += 1
    tried = ", ".join(f"{count} {what}s" for what, count in counts.items())
    return f"during faults, second keys tried these established names of other regions: {tried}"


def _what(event: Event) -> str:
    return str(event.get("what", VAULT_NAME))


class Names:
    def __init__(self, run: Run) -> None:
        self._run, self._ownership = run, Ownership(run)
        self._sends = group_by("blob", run.of["send"])

    def check_squat(self, squat: Event) -> Iterator[Finding]:
        if squat["said"] == ACCEPTED:
            yield self._finding(f"{_what(squat)} taken by a second key", squat, self._excuse(squat))

    def check_registration(self, event: Event) -> Iterator[Finding]:
        if event["said"] == REFUSED:
            yield self._finding(f"owner refused its own {_what(event)}", event, self._excuse_for_refusal(event))
        elif event["said"] != ACCEPTED and event["t"] > self._run.first_last_visit:
            yield Finding(
                f"owner cannot use its {_what(event)} after healing", f"{self._where(event)}: {event['said']}"
            )

    def judge_last_session(self, session: Event) -> Finding:
        end = session | {"opened": session["t"]}
        return self._finding("second key still registered after healing", end, self._excuse(end))

    def judge_delivery(self, delivery: Event) -> Finding:
        """A session that was let in must lose its access, so only the time of the delivery counts."""
        event = delivery | {"name": delivery["box"], "opened": delivery["t"]}
        excuse, has_key = self._excuse(event), delivery.get("has_key")
        holders = [self._run.cluster_of[send["node"]] for send in self._sends[delivery["blob"]]]
        detail = f": {delivery['blob']} from {'+'.join(holders)}, connected since {delivery['opened']:.1f}"
        return self._finding(f"{'second key' if has_key else 'stranger'} read a bound mailbox", event, excuse, detail)

    def _excuse(self, event: Event) -> str | None:
        return self._ownership.excuse(event["name"], self._run.cluster_of[event["node"]], event["opened"], event["t"])

    def _excuse_for_refusal(self, event: Event) -> str | None:
        """Only a second key's binding explains a refusal, and none does for an id, which is the owner's key."""
        if _what(event) == "mailbox id" or not self._ownership.was_contested(event["name"], event["t"]):
            return None
        return self._excuse(event)

    def _finding(self, kind: str, event: Event, excuse: str | None, detail: str = "") -> Finding:
        finding: Finding = self._run.finding(kind, event["opened"], event["t"], self._where(event) + detail)
        return Finding(excuse, f"{kind}: {finding.text}") if excuse else finding

    def _where(self, event: Event) -> str:
        return f"{event['name']} at {event['node']} in {self._run.cluster_of[event['node']]}"
