"""The page of a cluster on two databases. Each test goes on where the one before it has ended."""

import re
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import Locator, expect

from tests.console.cluster import Cluster
from tests.console.watch import PHONE, SIZE, Watch
from tests.harness.database import Database, running_database
from tests.harness.node import Node

QUOTAS = ("1GiB", "2GiB")


class TwoDatabases(Cluster):
    """The first and the third node use the first database."""

    def __init__(self, binary: Path, folder: Path, running: ExitStack, databases: list[Database]) -> None:
        super().__init__(binary, folder, 4, running)
        self.databases = databases

    def settings(self, node: Node) -> dict[str, str]:
        number = self.nodes.index(node) % 2
        own = {"RELAY_SERVICES": "vault,mailbox", "RELAY_MAX_STORAGE_BYTES": QUOTAS[number]}
        return self.membership() | self.databases[number].settings | own


@pytest.fixture(scope="module")
def cluster(binary, module_path):
    with running_database() as first, running_database() as second, ExitStack() as running:
        cluster = TwoDatabases(binary, module_path, running, [first, second])
        for node in cluster.nodes:
            cluster.start(node)
        yield cluster


def _total(watch: Watch) -> Locator:
    return watch.page.locator("#totals > div", has_text="Stored").locator("dd")


def test_each_database_has_a_box_below_its_nodes(watch):
    page = watch.page
    expect(page.locator(".node .state")).to_have_text(["serving"] * 4)
    expect(page.locator(".node > b")).to_have_text(["eu-1", "eu-3", "eu-2", "eu-4"])
    expect(page.locator(".database .state")).to_have_text(["serving"] * 2)
    expect(page.locator("#links .store:not(.down)")).to_have_count(4)
    ids = page.locator(".database .store-id").all_text_contents()
    assert len(set(ids)) == 2, ids
    with watch.panel(watch.cluster.nodes[1]):
        expect(watch.fact("Stored")).to_have_text(f"in PostgreSQL ({ids[1]})")


def test_the_total_counts_each_database_once(watch):
    first, second = watch.page.locator(".database").all()
    with watch.send_blobs(watch.cluster.nodes[1]):
        expect(second).to_contain_text(re.compile(f"{SIZE} of 2 GiB"))
    expect(first).to_contain_text("0 B of 1 GiB")
    expect(_total(watch)).to_have_text(re.compile(f"{SIZE} of 3 GiB"))


def test_a_database_whose_nodes_were_drained_is_no_crash(watch):
    page, users = watch.page, watch.cluster.nodes[1::2]
    for node in users:
        watch.cluster.processes[node].stop()
    expect(page.locator("#problems h3")).to_have_text("Node drained")
    expect(page.locator("#problems")).to_contain_text("was drained, and its blobs wait until a node returns")
    expect(page.locator("[data-tone=bad]")).to_have_count(0)
    for node in users:
        watch.cluster.start(node)
    expect(page.locator("#problems-title")).to_have_text("No problems")
    expect(page.locator(".node .state")).to_have_text(["serving"] * 4)


def test_the_outage_of_one_database_is_shown_at_its_nodes_only(watch):
    page = watch.page
    watch.cluster.databases[1].stop()
    expect(page.locator(".database .state")).to_have_text(["serving", "unavailable"])
    expect(page.locator(".node .state")).to_have_text(["serving", "serving", "not ready", "not ready"])
    expect(page.locator("#links .store.down")).to_have_count(2)
    expect(_total(watch)).to_have_text("0 B or more")


def test_a_database_stays_on_the_map_when_its_nodes_die(watch):
    page = watch.page
    for node in watch.cluster.nodes[1::2]:
        watch.cluster.processes[node].kill()
    expect(page.locator(".node .state")).to_have_text(["serving", "serving", "down", "down"])
    expect(page.locator(".database .state")).to_have_text(["serving", "no node answers"])
    expect(page.locator("#links .store.absent")).to_have_count(2)
    expect(_total(watch)).to_have_text("0 B or more")


def test_without_lines_each_database_names_its_nodes(watch):
    watch.page.set_viewport_size(PHONE)
    expect(watch.page.locator(".database .users:visible")).to_have_text(["Used by eu-1, eu-3", "Used by eu-2, eu-4"])


def test_a_dismissed_database_leaves_the_map_with_its_nodes(watch):
    page = watch.page
    lost = page.locator(".database .store-id").last.text_content()
    expect(page.locator('#problems [data-kind="node_lost"]')).to_contain_text(lost)
    expect(page.locator(".node")).to_have_count(4)
    watch.admin(watch.cluster.nodes[0], "dismiss", lost)
    expect(page.locator(".node > b")).to_have_text(["eu-1", "eu-3"])
    expect(page.locator(".database .state")).to_have_text("serving")
    expect(page.locator("#problems-title")).to_have_text("No problems")


def test_the_browser_has_logged_nothing_and_loaded_nothing_from_elsewhere(watch):
    assert not watch.errors, watch.errors
