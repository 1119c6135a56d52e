"""Tests the alert rules and the Grafana boards: `make boards`, or `main.py --help`."""

import argparse
import signal
import sys
import tempfile
import time
from pathlib import Path
from types import FrameType

from application import Application, running_application
from board import read_board
from database import Database, running_database
from load import run_calls, run_load, run_peers
from metrics import all_metrics
from panels import check_counted_once, check_panel
from prometheus import Period, Prometheus, running_prometheus
from refused_clients import break_protocol, crowd, send_noise
from regions import LOW_LIMITS, Regions, running_regions
from report import Report
from rules import await_alerts, check_all_tested, check_silent, run_promtool
from tables import update_tables
from until import until

ROOT = Path(__file__).resolve().parents[2]
RULES = ROOT / "helm/waystation/alerts.yaml"
RULE_TESTS = sorted((ROOT / "tests/boards/rules").glob("*.yaml"))
BOARDS = sorted((ROOT / "helm/waystation/dashboards").glob("*.json"))
SOURCE = ROOT / "crates/observe/src/metrics"
DOCS = ROOT / "docs"
REFUSALS = [
    "waystation_gossip_rejected_total",
    "waystation_peer_rejected_total",
    "waystation_federation_refused_total",
    'waystation_edge_closed_total{reason="protocol_error"}',
    'waystation_edge_refused_total{reason="address_connections"}',
]
TOKENS_AND_PUSHES = [
    "rate(waystation_auth_admitted_total[1m])",
    'rate(waystation_auth_refused_total{reason="token_missing"}[1m])',
    'waystation_auth_key_fetches_total{reason="ok"}',
    'rate(waystation_web_pushes_total{reason="sent"}[1m])',
]


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("binary", type=Path, help="the waystation to run")
    parser.add_argument("tools", type=Path, help="the folder of prometheus and promtool")
    parser.add_argument("postgres", type=Path, help="the folder of initdb and postgres")
    parser.add_argument("turnutils", type=Path, help="the folder of coturn's clients")
    parser.add_argument("--write", action="store_true", help="regenerate the manual's tables of alerts and metrics")
    arguments = parser.parse_args()
    # By default the signal would end this process and leave those that it has started.
    signal.signal(signal.SIGTERM, _exit)

    report = Report()
    _check_rules(report, arguments.tools / "promtool")
    with report.check("two regions start, and end"), tempfile.TemporaryDirectory(prefix="waystation-boards-") as name:
        folder, binary = Path(name), arguments.binary.resolve()
        with (
            running_database(arguments.postgres) as database,
            running_regions(binary, folder, database.url) as regions,
            running_application(binary, folder) as application,
            running_prometheus(
                arguments.tools / "prometheus", folder, RULES, [*regions.nodes, application.node]
            ) as prometheus,
        ):
            start = time.time()
            _serve_clients(report, binary, folder, regions)
            with report.check("TURN relays calls"):
                run_calls(arguments.turnutils, folder, regions.nodes)
            _wake_devices(report, application, prometheus)
            with report.check("healthy regions raise no alert"):
                check_silent(prometheus)
            _refuse_clients(report, regions, prometheus)
            now = time.time()
            _check_boards(report, prometheus, Period(int(now - start), now))
            _check_tables(report, regions, prometheus, arguments.write)
            _share_database(report, regions, prometheus, database)
            _lose_nodes(report, regions, prometheus)
    print(report)
    return 1 if report.failed else 0


def _exit(number: int, _: FrameType | None) -> None:
    sys.exit(128 + number)


def _check_rules(report: Report, promtool: Path) -> None:
    with report.check("the alert rules are well formed"):
        run_promtool(promtool, "check", RULES)
    for test in RULE_TESTS:
        with report.check(f"alerts fire and stay silent: {test.stem}"):
            run_promtool(promtool, "test", test)
    with report.check("each alert has a test"):
        check_all_tested(RULES, RULE_TESTS)


def _serve_clients(report: Report, binary: Path, folder: Path, regions: Regions) -> None:
    with report.check("vaults, agents and mailboxes are served within and between the regions"):
        run_load(binary, folder, regions)
    with report.check("libp2p peers are served within and between the regions"):
        run_peers(folder, regions)


def _wake_devices(report: Report, application: Application, prometheus: Prometheus) -> None:
    def shown() -> bool:
        application.visit()
        return all(prometheus.query(f"{expression} > 0") for expression in TOKENS_AND_PUSHES)

    with report.check("devices are admitted and woken"):
        until("tokens and pushes are counted", shown)


def _refuse_clients(report: Report, regions: Regions, prometheus: Prometheus) -> None:
    """Repeats refused connections until they show as a rate, for which a counter must be scraped at two values."""
    (node, _), small = regions.eu, regions.us

    def shown() -> bool:
        send_noise(node)
        break_protocol(node)
        crowd(small, 2 * int(LOW_LIMITS["RELAY_ADDRESS_MAX_CONNECTIONS"]))
        return all(prometheus.query(f"rate({counter}[1m]) > 0") for counter in REFUSALS)

    with report.check("unauthenticated clients are refused"):
        until("all refusals are counted", shown)


def _check_boards(report: Report, prometheus: Prometheus, period: Period) -> None:
    idle = []
    for board in map(read_board, BOARDS):
        for panel in board.panels:
            with report.check(f"{board.title}: {panel.title}"):
                if not check_panel(prometheus, board, panel, period):
                    idle.append(panel.title)
    print(f"panels that show only zeros here: {', '.join(idle) or 'none'}")


def _check_tables(report: Report, regions: Regions, prometheus: Prometheus, write: bool) -> None:
    with report.check("the tables of alerts and metrics are current"):
        metrics = all_metrics(SOURCE, [node.metrics() for node in regions.nodes])
        update_tables(DOCS, prometheus.alert_rules(), metrics, write)


def _share_database(report: Report, regions: Regions, prometheus: Prometheus, database: Database) -> None:
    with report.check("panels count the database of two nodes once"):
        check_counted_once(prometheus, [read_board(path) for path in BOARDS], stores=3)
    with report.check("a database that stops raises an alert at its nodes only"):
        database.stop()
        alerts = 'ALERTS{alertname="WaystationPostgresUnreachable"}'
        nodes = {node.addresses["METRICS"] for node in regions.eu}
        until("both nodes raise it", lambda: {one["metric"]["instance"] for one in prometheus.query(alerts)} == nodes)


def _lose_nodes(report: Report, regions: Regions, prometheus: Prometheus) -> None:
    with report.check("nodes that die raise alerts"):
        for node in (regions.eu[1], regions.us):
            regions.processes[node].kill()
        await_alerts(prometheus, {"WaystationNodeDown", "WaystationNodeLost", "WaystationRegionUnreachable"})


if __name__ == "__main__":
    sys.exit(main())
