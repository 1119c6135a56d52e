"""Has Chromium watch two regions in the console, a cluster that gets sick, and one on two databases: `make console`."""

import argparse
import signal
import sys
import tempfile
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

import checks
import sick_checks
import two_databases
from browser import tab
from cluster import Cluster, running_cluster
from report import Report
from sick_cluster import running_sick_cluster
from two_databases import running_on_two_databases

# Of each log, after a failure.
LOG_LINES = 30


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("binary", type=Path, help="the waystation to run")
    parser.add_argument("postgres", type=Path, help="the folder of PostgreSQL's programs")
    arguments = parser.parse_args()
    binary = arguments.binary.resolve()
    # By default the signal would end this process and leave those that it has started.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))

    report = Report()
    _watch(report, lambda folder: running_cluster(binary, folder, 3), checks.ALL)
    _watch(report, lambda folder: running_sick_cluster(binary, folder, arguments.postgres), sick_checks.ALL)
    _watch(report, lambda folder: running_on_two_databases(binary, folder, arguments.postgres), two_databases.ALL)
    print(report)
    return 1 if report.failed else 0


def _watch(
    report: Report,
    running: Callable[[Path], AbstractContextManager[Cluster]],
    all_checks: list[Callable[[checks.Watch], None]],
) -> None:
    failed_before = report.failed
    with (
        report.check("a cluster, its console and Chromium start, and end"),
        tempfile.TemporaryDirectory(prefix="waystation-console-") as folder,
        running(Path(folder)) as cluster,
        tab() as page,
    ):
        watch = checks.Watch(cluster, page)
        for check in all_checks:
            with report.check(check.__name__.replace("_", " ")):
                check(watch)
        if report.failed > failed_before:
            for log in sorted(Path(folder).glob("*.log")):
                print(f"--- {log.stem}", *log.read_text(errors="replace").splitlines()[-LOG_LINES:], sep="\n")


if __name__ == "__main__":
    sys.exit(main())
