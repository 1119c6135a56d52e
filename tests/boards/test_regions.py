"""A Prometheus scrapes two regions. The first tests make the traffic that the panels need, and the last ones faults."""

import math
import time

import pytest

from tests.boards.application import running_application
from tests.boards.board import ALL, read_board
from tests.boards.load import run_calls, run_load, run_peers
from tests.boards.metrics import all_metrics
from tests.boards.prometheus import Period, Series, running_prometheus
from tests.boards.refused_clients import break_protocol, crowd, send_noise
from tests.boards.tables import update_tables
from tests.harness.regions import LOW_LIMITS, running_regions
from tests.harness.tools import ROOT, javascript, provided
from tests.harness.until import until

BOARDS = [read_board(path) for path in sorted((ROOT / "helm/waystation/dashboards").glob("*.json"))]
PANELS = [(board, panel) for board in BOARDS for panel in board.panels]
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
# These judge the disk of the machine on which the test runs, which may be busy with anything.
ABOUT_THE_MACHINE = {"WaystationDiskSlow", "WaystationDiskFillsUp"}
# Longer than the test runs, so that all that has happened counts.
RATE_INTERVAL = "5m"
# These panels have one series for each store.
BY_STORE = {"Stored blobs", "Storage used"}


@pytest.fixture(scope="module")
def regions(binary, module_path, database):
    javascript("tests/interop")
    with running_regions(binary, module_path, database.url) as regions:
        yield regions


@pytest.fixture(scope="module")
def application(binary, module_path, authority):
    with running_application(binary, module_path, authority) as application:
        yield application


@pytest.fixture(scope="module")
def prometheus(module_path, regions, application):
    with running_prometheus(module_path, [*regions.nodes, application.node]) as prometheus:
        yield prometheus


@pytest.fixture(scope="module", autouse=True)
def scraped_since(prometheus):
    return time.time()


@pytest.fixture(scope="module")
def period(scraped_since):
    """The time that has passed before the first panel is tested."""
    now = time.time()
    return Period(int(now - scraped_since), now)


def test_vaults_agents_and_mailboxes_are_served_within_and_between_the_regions(binary, tmp_path, regions):
    run_load(binary, tmp_path, regions)


def test_libp2p_peers_are_served_within_and_between_the_regions(tmp_path, regions):
    run_peers(tmp_path, regions)


def test_turn_relays_calls(tmp_path, regions):
    run_calls(provided("tools/turnutils.sh"), tmp_path, regions.nodes)


def test_devices_are_admitted_and_woken(application, prometheus):
    def shown() -> bool:
        application.visit()
        return all(prometheus.query(f"{expression} > 0") for expression in TOKENS_AND_PUSHES)

    until("tokens and pushes are counted", shown)


def test_healthy_regions_raise_no_alert(prometheus):
    for rule in prometheus.alert_rules():
        assert rule["health"] == "ok", rule
    assert prometheus.raised() <= ABOUT_THE_MACHINE | {"WaystationProblem"}
    # The load exceeds its limits on purpose. If a sender leaves before its blob is refused, that blob is dropped.
    assert not prometheus.query('max_over_time(waystation_problems{kind!="limit_reached"}[2m]) > 0')


def test_unauthenticated_clients_are_refused(regions, prometheus):
    """Repeats refused connections until they show as a rate, for which a counter must be scraped at two values."""

    def shown() -> bool:
        send_noise(regions.eu[0])
        break_protocol(regions.eu[0])
        crowd(regions.us, 2 * int(LOW_LIMITS["RELAY_ADDRESS_MAX_CONNECTIONS"]))
        return all(prometheus.query(f"rate({counter}[1m]) > 0") for counter in REFUSALS)

    until("all refusals are counted", shown)


@pytest.mark.parametrize(("board", "panel"), PANELS, ids=lambda part: part.title)
def test_a_panel_shows_named_series_and_obeys_the_variables(prometheus, period, board, panel):
    assert panel.description and panel.unit
    everything = dict.fromkeys(board.variables, ALL) | {"__rate_interval": RATE_INTERVAL}
    for query in panel.queries:
        series = prometheus.query_range(query.with_variables(everything), period)
        assert _numbers(series), f"it is empty: {query.expression}"
        if not any(_numbers(series)):
            print(f"it shows only zeros here: {query.expression}")
        # A series needs one label of its legend, not all: outside of Kubernetes there is no pod.
        if labels := query.legend_labels():
            assert all(labels & one["metric"].keys() for one in series), f"a series has no label of its legend: {query}"
        for variable in board.variables:
            nothing = prometheus.query_range(query.with_variables(everything | {variable: "nothing"}), period)
            assert not any(_numbers(nothing)), f"it does not obey ${variable}: {query.expression}"


def test_the_tables_of_alerts_and_metrics_are_current(regions, prometheus, pytestconfig):
    metrics = all_metrics(SOURCE, [node.metrics() for node in regions.nodes])
    update_tables(DOCS, prometheus.alert_rules(), metrics, pytestconfig.getoption("write_tables"))


def test_panels_count_the_database_of_two_nodes_once(prometheus):
    shown = {
        panel.title: len(prometheus.query(panel.queries[0].with_variables(dict.fromkeys(board.variables, ALL))))
        for board, panel in PANELS
        if panel.title in BY_STORE
    }
    assert shown == dict.fromkeys(BY_STORE, 3)


def test_a_database_that_stops_raises_an_alert_at_its_nodes_only(regions, prometheus, database):
    database.stop()
    alerts = 'ALERTS{alertname="WaystationPostgresUnreachable"}'
    nodes = {node.addresses["METRICS"] for node in regions.eu}
    until("both nodes raise it", lambda: {one["metric"]["instance"] for one in prometheus.query(alerts)} == nodes)


def test_nodes_that_die_raise_alerts(regions, prometheus):
    for node in (regions.eu[1], regions.us):
        regions.processes[node].kill()
    alerts = {"WaystationNodeDown", "WaystationNodeLost", "WaystationRegionUnreachable"}
    until(f"{alerts} are raised", lambda: alerts <= prometheus.raised())


def _numbers(series: list[Series]) -> list[float]:
    """All values but NaN, which a quantile of nothing is."""
    numbers = (float(value) for one in series for _, value in one["values"])
    return [number for number in numbers if not math.isnan(number)]
