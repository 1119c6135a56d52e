"""While one of two databases is down, readers at the nodes of the other get that one's blobs."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from tests.nemesis.checks.nodes import meets_one_half_failure
from tests.nemesis.checks.run import Finding, Run
from tests.nemesis.timing import SERVICE_SECONDS


class Wait(NamedTuple):
    """From `since` on, the blob was stored, its reader was connected, and the other database was down."""

    since: float
    seconds: float
    delivery: dict[str, Any]


def check(run: Run) -> Iterator[Finding]:
    for since, seconds, delivery in _waits(run):
        if seconds > SERVICE_SECONDS:
            text = f"{delivery['blob']} of {delivery['box']} at {delivery['node']} waited {seconds:.1f} s"
            yield run.finding("blob waited for the other database", since, since + seconds, text)


def summary(run: Run) -> str:
    blobs = [wait.seconds for wait in _waits(run)]
    readers = [
        probe["t"] - probe["opened"]
        for probe in run.of["probe"]
        if probe["client"] == "a recipient without a key"
        and any(outage["since"] <= probe["opened"] <= outage["t"] for outage in run.of["outage"])
        and meets_one_half_failure(run, probe["opened"], probe["opened"])
    ]
    return (
        f"while only one database was down: {len(blobs)} blobs of the other came within {max(blobs, default=0):.2f} s, "
        f"and {len(readers)} new readers waited up to {max(readers, default=0):.2f} s"
    )


def _waits(run: Run) -> Iterator[Wait]:
    """A wait ends with the outage at the latest, and counts only if no other fault can have caused it."""
    stored = {event["blob"]: event for event in reversed(run.of["stored"])}
    for outage in run.of["outage"]:
        healthy = {node for node, database in run.database_of.items() if database != outage["database"]}
        for delivery in run.of["deliver"]:
            blob = stored.get(delivery["blob"])
            if blob and {blob["node"], delivery["node"]} <= healthy:
                since, till = max(blob["t"], delivery["opened"], outage["since"]), min(delivery["t"], outage["t"])
                if since <= till and meets_one_half_failure(run, since, min(till, since + SERVICE_SECONDS)):
                    yield Wait(since, till - since, delivery)
