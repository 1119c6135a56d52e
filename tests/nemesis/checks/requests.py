"""Every request has one outcome, a vault that is connected answers it, and none is asked twice to sign or write. An
orderly stop fails no request."""

from collections import Counter
from typing import Any

from tests.nemesis.checks.run import Finding, Run
from tests.nemesis.history import group_by

# A vault counts as connected during a request if its session outlasts the outcome by this much.
MARGIN_SECONDS = 0.5
REPEATABLE = ("read", "budget")
TWICE = "vault asked twice to sign or write"
RETRY_ELSEWHERE = "retry reached a vault at another node"
RETRY_ABROAD = "retry reached a vault in another region"
UNKNOWN = "RELAY_OUTCOME_UNKNOWN"
UNKNOWN_IN_ORDER = "outcome unknown although nothing had failed"
FAILED_IN_ORDER = "request failed although nothing had failed"


def check(run):
    yield from _check_repeats(run)
    requests = {event["id"]: event for event in run.of["request"]}
    sessions = group_by("name", [event for event in run.of["vault-session"] if event["role"] == "owner"])
    for request_id, (outcome, *more) in group_by("id", run.of["outcome"]).items():
        request = requests.get(request_id)
        if not request:
            yield Finding("outcome without a request", str(outcome))
            continue
        if more:
            text = f"{_where(request)}: {[one['said'].split()[0] for one in (outcome, *more)]}"
            yield run.finding("two outcomes of one request", request["t"], more[-1]["t"], text)
        if finding := _needless_failure(run, request, outcome):
            yield finding
        elif outcome["said"].startswith("RELAY_"):
            yield from _check_error(run, request, outcome, sessions[request["name"]])
        else:
            yield from _check_response(run, request, outcome)
    for event in run.of["unanswered"]:
        request = requests[event["id"]]
        yield run.finding("request without outcome", request["t"], event["t"], _where(request))


def summary(run):
    """Says how often each kind of vault has got each kind of request."""
    counts = Counter()
    for first, *repeats in group_by("id", run.of["asked"]).values():
        kind = first["deduplicates"], first["action"] in REPEATABLE
        counts.update({(*kind, "all"): 1, (*kind, "again"): bool(repeats)})
    unknown = sum(outcome["said"] == UNKNOWN for outcome in run.of["outcome"])
    parts = [
        f"vaults that {verb} got {counts[flag, False, 'again']} of {counts[flag, False, 'all']} signs and writes again,"
        f" and {counts[flag, True, 'again']} of {counts[flag, True, 'all']} reads"
        for flag, verb in ((True, "deduplicate"), (False, "do not"))
    ]
    return "; ".join([*parts, f"{len(run.of['retry'])} retries, {unknown} unknown outcomes"])


def busy_summary(run: Run) -> str:
    """Says how the requests of the load `vaults` have ended."""
    failed = sum(outcome["said"].startswith("RELAY_") for outcome in run.of["outcome"]) + len(run.of["unanswered"])
    asked = [events for events in group_by("id", run.of["asked"]).values() if events[0]["action"] not in REPEATABLE]
    return (
        f"{len(run.faults)} faults; {failed} of {len(run.of['request'])} requests failed, and {len(run.of['cut'])} lost"
        f" their socket; vaults got {sum(len(events) > 1 for events in asked)} of {len(asked)} signs and writes again"
    )


def _needless_failure(run: Run, request: dict[str, Any], outcome: dict[str, Any]) -> Finding | None:
    """A vault that travels may close its socket on a request. Only the busy vaults always return in time."""
    said = outcome["said"]
    is_needless = (said == UNKNOWN and not request.get("travels")) or (run.has_busy_vaults and said.startswith("RELAY_"))
    if not is_needless or not run.was_orderly(request["t"], outcome["t"]):
        return None
    nodes = [event["node"] for event in run.of["asked"] if event["id"] == request["id"]]
    fate = f"the vault got it at {nodes}" if nodes else "the vault never got it"
    text = f"t={outcome['t']:.1f} {_where(request)}: {said}, {fate}: {request['id']}"
    return Finding(UNKNOWN_IN_ORDER if said == UNKNOWN else FAILED_IN_ORDER, text)


def _check_repeats(run):
    """The relay itself never repeats a request to sign or write. An agent's retry gets through only to a node that
    could not learn of the first delivery."""
    retries = group_by("id", run.of["retry"])
    for request_id, (first, *repeats) in group_by("id", run.of["asked"]).items():
        if first["action"] in REPEATABLE or all(repeat["deduplicates"] for repeat in repeats):
            continue
        nodes = [asked["node"] for asked in (first, *repeats)]
        text = f"{first['name']} at {nodes}, first at {first['t']:.1f}: {first['action']} {request_id}"
        if len(repeats) > len(retries[request_id]) or len(set(nodes)) < len(nodes):
            yield Finding(TWICE, text)
        else:
            is_abroad = len({run.cluster_of[node] for node in nodes}) > 1
            yield run.finding(RETRY_ABROAD if is_abroad else RETRY_ELSEWHERE, first["t"], repeats[-1]["t"], text)


def _where(request):
    return f"{request['name']} asked at {request['node']} at {request['t']:.1f}"


def _check_response(run, request, outcome):
    role, node, request_id = outcome["said"].split()
    if request_id != request["id"]:
        yield Finding("response to another request", _where(request))
    elif role == "stranger":
        text = f"{_where(request)}, answered at {node}"
        yield run.finding("request answered by a second key", request["t"], outcome["t"], text)


def _check_error(run, request, outcome, sessions):
    until = outcome["t"] + MARGIN_SECONDS
    homes = [session["node"] for session in sessions if session["opened"] < request["opened"] and session["t"] > until]
    if not homes:
        return
    text = f"{_where(request)}, connected at {homes}: {outcome['said']}"
    if outcome["said"] == "RELAY_VAULT_NOT_CONNECTED":
        yield run.finding("connected vault called absent", request["t"], outcome["t"], text)
    elif not run.faults_between(request["t"], outcome["t"]):
        yield run.finding("request to a connected vault failed", request["t"], outcome["t"], text)
