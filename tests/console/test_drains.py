"""The page while nodes drain, pause and return. Each test leaves all nodes serving."""

import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest
from playwright.sync_api import Page, expect

from tests.console.cluster import Cluster
from tests.console.watch import Watch, post
from tests.harness.node import Node
from tests.harness.process import Process
from tests.harness.until import until

# Notes all that the page ever shows in red or as a node's state, however briefly.
RECORD = """() => {
    window.shown = { red: new Set(), states: new Set() };
    const note = () => {
        for (const one of document.querySelectorAll("[data-tone=bad]")) shown.red.add(one.textContent);
        for (const one of document.querySelectorAll(".node .state")) shown.states.add(one.textContent);
    };
    window.recorder?.disconnect();
    window.recorder = new MutationObserver(note);
    recorder.observe(document.body, { subtree: true, childList: true, attributes: true, characterData: true });
    note();
}"""


class DiskCluster(Cluster):
    """The nodes keep their blobs on disk. The last one waits for its load balancer before it drains."""

    def settings(self, node: Node) -> dict[str, str]:
        delay = {"RELAY_DRAIN_DELAY_SECS": "3600"} if node is self.nodes[-1] else {}
        return super().settings(node) | {"RELAY_STORAGE_BACKEND": "rocksdb"} | delay


@pytest.fixture(scope="module")
def cluster(binary, module_path):
    with ExitStack() as running:
        cluster = DiskCluster(binary, module_path, 3, running)
        for node in [cluster.remote, *cluster.nodes]:
            cluster.start(node)
        yield cluster


@pytest.fixture(autouse=True)
def _record_from_good_health(watch):
    _all_is_well(watch)
    watch.page.evaluate(RECORD)


def _all_is_well(watch: Watch) -> None:
    expect(watch.page.locator("#status")).to_have_text("Live")
    watch.all_serve()
    expect(watch.page.locator("#federated .connector")).to_have_text("3 of 3 up")
    expect(watch.page.locator("#problems-title")).to_have_text("No problems")


def _shown(page: Page, what: str) -> set[str]:
    return set(page.evaluate(f"[...shown.{what}]"))


def _await_readings(page: Page, count: int) -> None:
    for _ in range(count):
        with page.expect_response("**/api/cluster*"):
            pass


@contextmanager
def _paused(process: Process) -> Iterator[None]:
    process.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.signal(signal.SIGCONT)


@pytest.mark.parametrize("way", ["signal", "command"])
def test_a_node_that_drains_with_one_blob_was_drained_and_its_blob_waits(watch, way):
    page, node = watch.page, watch.cluster.nodes[1]
    if way == "signal":
        post(node, b"waits")
        watch.cluster.processes[node].stop()
    else:
        watch.admin(node, "drain")
        watch.cluster.processes[node].finish(60)
    problem = page.locator("#problems .problem")
    expect(problem.locator("h3")).to_have_text("Node drained")
    expect(problem).to_contain_text(f"node {node.name} was drained, and its blobs wait until it returns")
    expect(problem).not_to_contain_text("backup")
    expect(watch.node(node).locator(".state")).to_have_text("left")
    expect(page.locator("#totals")).to_contain_text("2 of 2 healthy")
    expect(page.locator("#totals")).to_contain_text("0 B or more")
    assert _shown(page, "red") == set()
    assert _shown(page, "states") <= {"serving", "draining", "left"}
    watch.cluster.start(node)


def test_the_same_node_is_lost_when_it_is_killed(watch):
    node = watch.cluster.nodes[1]
    watch.cluster.processes[node].kill()
    expect(watch.page.locator('#problems [data-kind="node_lost"][data-tone="bad"] h3')).to_have_text("Node lost")
    expect(watch.node(node).locator(".state")).to_have_text("down")
    watch.cluster.start(node)


def test_a_node_that_waits_for_its_load_balancer_is_draining(watch):
    page, node = watch.page, watch.cluster.nodes[2]
    watch.admin(node, "drain", "--timeout", "3600")
    expect(watch.node(node).locator(".state")).to_have_text("draining")
    expect(page.locator("#problems-title")).to_have_text("No problems")
    assert _shown(page, "red") == set()
    assert node.metric("waystation_draining") == 0, "the delay is over"
    watch.admin(node, "undrain")


def test_a_node_that_is_killed_while_it_drains_is_down(watch):
    node = watch.cluster.nodes[2]
    watch.admin(node, "drain", "--timeout", "3600")
    expect(watch.node(node).locator(".state")).to_have_text("draining")
    watch.cluster.processes[node].kill()
    expect(watch.node(node).locator(".state")).to_have_text("down")
    assert "left" not in _shown(watch.page, "states")
    watch.cluster.start(node)


def test_the_drain_of_the_consoles_node_is_named_and_its_crash_is_not_taken_for_another(watch):
    page, node = watch.page, watch.cluster.nodes[0]
    watch.cluster.processes[node].stop()
    expect(page.get_by_role("alert")).to_contain_text(f"Node {node.name} was drained.")
    _await_readings(page, 2)
    expect(page.get_by_role("alert")).not_to_contain_text("refused")
    expect(page.locator(".node .state")).to_have_text(["left", "serving", "serving"])
    assert _shown(page, "red") == set()
    watch.cluster.start(node)
    _all_is_well(watch)
    watch.cluster.processes[node].kill()
    expect(page.get_by_role("alert")).to_contain_text("The node is away")
    watch.cluster.start(node)


def test_healthy_nodes_stay_healthy_when_the_consoles_node_wakes(watch):
    page, (first, second, _) = watch.page, watch.cluster.nodes
    with _paused(watch.cluster.processes[first]):
        expect(page.get_by_role("alert")).to_contain_text("The node is away")
        until("the others miss the node", lambda: second.metric("waystation_problems") > 0)
    _all_is_well(watch)
    _await_readings(page, 5)
    assert _shown(page, "states") == {"serving"}


def test_healthy_nodes_stay_healthy_when_another_region_returns(watch):
    page, remote = watch.page, watch.cluster.remote
    watch.cluster.processes[remote].kill()
    expect(page.locator('#problems [data-kind="federation_down"] .where')).to_have_text("Between regions")
    watch.cluster.start(remote)
    _all_is_well(watch)
    assert _shown(page, "states") == {"serving"}


def test_a_region_whose_only_node_drains_was_drained(watch):
    page, remote = watch.page, watch.cluster.remote
    watch.cluster.processes[remote].stop()
    expect(page.locator('#problems [data-kind="federation_down"] h3')).to_have_text("Region drained")
    expect(page.locator("#problems .problem")).to_contain_text("Start its nodes again")
    expect(page.locator("#federated .state")).to_have_text("drained")
    assert _shown(page, "red") == set()
    watch.cluster.start(remote)


def test_the_kind_of_a_sender_is_unknown_after_a_restart(watch):
    with watch.panel(watch.cluster.nodes[1]):
        expect(watch.page.locator("#senders tbody td:nth-child(2)")).to_have_text("unknown")
        expect(watch.page.locator("#mailboxes header")).to_contain_text("The store had 1 mailbox at")


def test_the_page_of_a_frozen_console_is_not_live(watch):
    with _paused(watch.console):
        expect(watch.page.locator("#status")).to_have_text("Waiting")
        expect(watch.page.locator("main")).to_have_css("filter", "grayscale(1)")
    expect(watch.page.locator("#status")).to_have_text("Live")


def test_the_browser_has_logged_nothing_and_loaded_nothing_from_elsewhere(watch):
    assert not watch.errors, watch.errors
