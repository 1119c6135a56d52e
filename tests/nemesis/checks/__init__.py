"""Compares a history with the promises of the manual. It needs no node, so a kept history can be checked again."""

from collections import defaultdict

from tests.nemesis.checks import erasures, library, library_members, mailboxes, names, nodes, outages, regions, requests
from tests.nemesis.checks.admissions import admission
from tests.nemesis.checks.run import Finding, Run

COUNTED = ("stored", "deliver", "acked", "open", "purged", "request", "squat", "register", "probe")
# A run with fewer than `ENOUGH` of one of these proves nothing.
ESSENTIAL = ("stored", "deliver", "acked", "request", "squat")
ENOUGH = 10


def judge(run):
    """Lists the findings by their title and the reason that admits them. That reason is None for a violation."""
    ownership = regions if run.is_federation else names
    protocol = (mailboxes, erasures, ownership, requests, nodes, outages)
    areas = (library, library_members, nodes) if run.uses_library else protocol
    areas = (requests, nodes) if run.has_busy_vaults else areas
    essential = ("request", "asked") if run.has_busy_vaults else ESSENTIAL
    findings = [finding for area in areas for finding in area.check(run)]
    if not run.uses_library and min(len(run.of[kind]) for kind in essential) < ENOUGH:
        findings.append(Finding("the run did too little to mean anything", _counts(run)))
    groups = defaultdict(list)
    for finding in findings:
        groups[finding.title, admission(run, finding)].append(finding)
    return groups


def report(events, tolerated=(), examples=2):
    """Prints the findings, and returns the titles and numbers of those that fail the run."""
    run, violations = Run(events), []
    for (title, reason), findings in sorted(judge(run).items(), key=lambda group: group[0][0]):
        if reason:
            print(f"admitted  {title}: {len(findings)} ({reason})")
        elif title in tolerated:
            print(f"tolerated {title}: {len(findings)}")
        else:
            print(f"VIOLATION {title}: {len(findings)}")
            violations.append(f"{title} ({len(findings)})")
        for finding in findings[:-1][: examples - 1] + findings[-1:]:
            print("   ", finding.text)
    print(*_summaries(run), sep="\n")
    return violations


def _summaries(run: Run) -> list[str]:
    if run.uses_library:
        return [library.summary(run), library_members.summary(run)]
    if run.has_busy_vaults:
        return [requests.busy_summary(run)]
    lines = [_counts(run), requests.summary(run)]
    lines += [*erasures.summary(run), regions.summary(run)] if run.is_federation else []
    return lines + ([outages.summary(run)] if run.has_two_databases else [])


def verdict(violations):
    return "FAILS: " + "; ".join(violations) if violations else "all holds"


def _counts(run):
    return f"{len(run.faults)} faults; events: " + ", ".join(f"{len(run.of[kind])} {kind}" for kind in COUNTED)
