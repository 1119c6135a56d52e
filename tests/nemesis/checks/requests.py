"""Every request has one outcome, and a vault that is connected answers it."""

from tests.nemesis.checks.run import Finding
from tests.nemesis.history import group_by

# A vault counts as connected during a request if its session outlasts the outcome by this much.
MARGIN_SECONDS = 0.5


def check(run):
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
