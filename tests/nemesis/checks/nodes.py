"""Healthy nodes serve while links are cut or another database is down, and after the healing no node has a problem."""

import json

from tests.nemesis.checks.run import Finding, Run
from tests.nemesis.timing import SERVICE_SECONDS, SPREAD_SECONDS

HALF_FAILURES = ("tcp", "pair", "database_silent", "database_crash")


def listed_in(status):
    """Returns the problems and losses in the output of `status --json`."""
    problems, losses = status["problems"]["problems"], status["problems"]["losses"]
    known = {(problem["kind"], problem["subject"]) for problem in problems}
    return problems + [loss for loss in losses if (loss["kind"], loss["subject"]) not in known]


def check(run):
    for probe in run.of["probe"]:
        yield from _check_probe(run, probe)
    for event in run.of["problem"]:
        # The checker of ownership judges each name that has two keys.
        if event["problem"]["kind"] == "federation_conflict" and _may_keep_conflicts(run):
            continue
        kind = "loss of a wiped node is listed" if _is_about_a_wipe(run, event) else "a problem is listed after healing"
        yield Finding(kind, f"{event['node']}: {json.dumps(event['problem'])[:300]}")
    for event in run.of["trouble"]:
        yield Finding(event["kind"], event["what"])


def _check_probe(run, probe):
    waited = probe["t"] - probe["opened"]
    if probe["is_served"] and waited <= SERVICE_SECONDS:
        return
    if meets_one_half_failure(run, probe["opened"], min(probe["t"], probe["opened"] + SERVICE_SECONDS)):
        result = "served" if probe["is_served"] else "not served"
        text = f"{probe['client']} came to {probe['node']} at {probe['opened']:.1f}: {result} after {waited:.1f} s"
        yield run.finding("healthy node did not serve in time", probe["opened"], probe["t"], text)


def meets_one_half_failure(run, since, till):
    """Whether nothing else can be the cause. Connections to a database take longer to recover than links do."""
    faults = set(run.faults_between(since, till, SPREAD_SECONDS))
    faults |= {fault for fault in run.faults_between(since, till) if fault.name.startswith("database")}
    return len(faults) == 1 and faults.pop().name in HALF_FAILURES


def _is_about_a_wipe(run, event):
    problem = event["problem"]
    return problem["kind"] == "data_lost" and run.was_wiped(problem["subject"], 0, event["t"])


def _may_keep_conflicts(run: Run) -> bool:
    return bool(run.skew) or any(run.was_wiped(node, 0) for node in run.cluster_of)
