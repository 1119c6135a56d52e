"""All that a member of a club was told is stored reaches each device's handler, and nothing of anybody else does."""

from collections import Counter
from collections.abc import Iterator

from tests.nemesis.checks.library import CLIENTS
from tests.nemesis.checks.run import Finding, Run

# The library gives a download up until the next start when it has failed so often.
MOST_FAILURES = 3


def check(run: Run) -> Iterator[Finding]:
    findings = [*_check_arrivals(run), *_check_retries(run)]
    yield from findings
    # A round also waits for whatever has not arrived, which is a finding already.
    if not findings and len(run.of["round-over"]) < run.of["library"][0]["rounds"] * len(CLIENTS):
        yield Finding("not all rounds of the clubs have ended", summary(run))


def summary(run: Run) -> str:
    roles = Counter(event["role"] for event in run.of["written"])
    return (
        f"in the clubs: {len(run.of['round-over'])} rounds; stored for members {roles['member']}, for strangers "
        f"{roles['stranger']} and for leavers {roles['leaver']}; {len(run.of['handled'])} handled, "
        f"{len(run.of['blocked'])} verdicts to block, {len(run.of['download-fails'])} failed downloads"
    )


def _check_arrivals(run: Run) -> Iterator[Finding]:
    handled = {(event["device"], event["from"], event["item"]): event for event in run.of["handled"]}
    blocked = {(event["device"], event["sender"]): event["t"] for event in run.of["blocked"]}
    failed = {(event["device"], event["from"]) for event in run.of["download-fails"]}
    for written in run.of["written"]:
        sender, item = written["from"], written["item"]
        for device in run.of["library"][0]["devices"]:
            arrival = handled.get((device, sender, item))
            text = f"t={written['t']:.1f} '{item}' at {written['node']}, for the {device} device in {written['client']}"
            if written["role"] != "member":
                if arrival:
                    yield Finding(f"mail of a {written['role']} was handled", text)
            elif arrival:
                if arrival.get("digest") != written.get("digest"):
                    yield Finding("file of a member damaged", text)
            elif (device, sender) in failed:
                yield Finding("mail of a member never came after a failed download", text)
            elif (device, sender) in blocked:
                yield Finding("mail of a member was blocked", f"{text}, last at {blocked[device, sender]:.1f}")
            else:
                yield Finding("mail of a member never came", text)


def _check_retries(run: Run) -> Iterator[Finding]:
    tries = Counter((each["client"], each["device"], each["start"], each["item"]) for each in run.of["download-fails"])
    for (client, device, start, item), count in tries.items():
        if count > MOST_FAILURES:
            text = f"'{item}' {count} times in start {start} of the {device} device in {client}"
            yield Finding("failed download repeated too often", text)
