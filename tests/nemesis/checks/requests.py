"""Every request has one outcome, a vault that is connected answers it, and none is asked twice to sign or write."""

from collections import Counter

from tests.nemesis.checks.run import Finding
from tests.nemesis.history import group_by

# A vault counts as connected during a request if its session outlasts the outcome by this much.
MARGIN_SECONDS = 0.5
REPEATABLE = ("read", "budget")
TWICE = "vault asked twice to sign or write"
RETRY_ELSEWHERE = "retry reached a vault at another node"
RETRY_ABROAD = "retry reached a vault in another region"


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
        if outcome["said"].startswith("RELAY_"):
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
    unknown = sum(outcome["said"] == "RELAY_OUTCOME_UNKNOWN" for outcome in run.of["outcome"])
    parts = [
        f"vaults that {verb} got {counts[flag, False, 'again']} of {counts[flag, False, 'all']} signs and writes again,"
        f" and {counts[flag, True, 'again']} of {counts[flag, True, 'all']} reads"
        for flag, verb in ((True, "deduplicate"), (False, "do not"))
    ]
    return "; ".join([*parts, f"{len(run.of['retry'])} retries, {unknown} unknown outcomes"])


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
