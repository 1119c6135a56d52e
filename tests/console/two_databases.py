"""A cluster whose nodes use two databases in turn, and the checks of its page in the order in which they run."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from playwright.sync_api import Locator, expect

from checks import Watch, the_browser_has_logged_nothing_and_loaded_nothing_from_elsewhere
from cluster import Cluster
from database import Database, running_database
from node import Node
from sick_checks import PHONE, SIZE, fact, panel, send_blobs

QUOTAS = ("1GiB", "2GiB")


class TwoDatabases(Cluster):
    """The first and the third node use the first database."""

    def __init__(self, binary: Path, folder: Path, running: ExitStack, databases: list[Database]) -> None:
        super().__init__(binary, folder, 4, running)
        self.databases = databases

    def settings(self, node: Node) -> dict[str, str]:
        number = self.nodes.index(node) % 2
        return self.membership() | {
            "RELAY_SERVICES": "vault,mailbox",
            "RELAY_STORAGE_BACKEND": "postgres",
            "RELAY_POSTGRES_URL": self.databases[number].url,
            "RELAY_MAX_STORAGE_BYTES": QUOTAS[number],
        }


@contextmanager
def running_on_two_databases(binary: Path, folder: Path, programs: Path) -> Iterator[TwoDatabases]:
    with running_database(programs) as first, running_database(programs) as second, ExitStack() as running:
        cluster = TwoDatabases(binary, folder, running, [first, second])
        for node in cluster.nodes:
            cluster.start(node)
        yield cluster


def _total(watch: Watch) -> Locator:
    return watch.page.locator("#totals > div", has_text="Stored").locator("dd")


def each_database_has_a_box_below_its_nodes(watch: Watch) -> None:
    page = watch.page
    expect(page.locator(".node .state")).to_have_text(["serving"] * 4)
    expect(page.locator(".node > b")).to_have_text(["eu-1", "eu-3", "eu-2", "eu-4"])
    expect(page.locator(".database .state")).to_have_text(["serving"] * 2)
    expect(page.locator("#links .store:not(.down)")).to_have_count(4)
    ids = page.locator(".database .store-id").all_text_contents()
    assert len(set(ids)) == 2, ids
    with panel(watch, watch.cluster.nodes[1]):
        expect(fact(page, "Stored")).to_have_text(f"in PostgreSQL ({ids[1]})")


def the_total_counts_each_database_once(watch: Watch) -> None:
    first, second = watch.page.locator(".database").all()
    with send_blobs(watch, watch.cluster.nodes[1]):
        expect(second).to_contain_text(re.compile(f"{SIZE} of 2 GiB"))
    expect(first).to_contain_text("0 B of 1 GiB")
    expect(_total(watch)).to_have_text(re.compile(f"{SIZE} of 3 GiB"))


def the_outage_of_one_database_is_shown_at_its_nodes_only(watch: Watch) -> None:
    page = watch.page
    watch.cluster.databases[1].stop()
    expect(page.locator(".database .state")).to_have_text(["serving", "unavailable"])
    expect(page.locator(".node .state")).to_have_text(["serving", "serving", "not ready", "not ready"])
    expect(page.locator("#links .store.down")).to_have_count(2)
    expect(_total(watch)).to_have_text("0 B or more")


def a_database_stays_on_the_map_when_its_nodes_die(watch: Watch) -> None:
    page = watch.page
    for node in watch.cluster.nodes[1::2]:
        watch.cluster.processes[node].kill()
    expect(page.locator(".node .state")).to_have_text(["serving", "serving", "down", "down"])
    expect(page.locator(".database .state")).to_have_text(["serving", "no node answers"])
    expect(page.locator("#links .store.absent")).to_have_count(2)
    expect(_total(watch)).to_have_text("0 B or more")


def without_lines_each_database_names_its_nodes(watch: Watch) -> None:
    watch.page.set_viewport_size(PHONE)
    expect(watch.page.locator(".database .users:visible")).to_have_text(["Used by eu-1, eu-3", "Used by eu-2, eu-4"])


ALL = [
    each_database_has_a_box_below_its_nodes,
    the_total_counts_each_database_once,
    the_outage_of_one_database_is_shown_at_its_nodes_only,
    a_database_stays_on_the_map_when_its_nodes_die,
    without_lines_each_database_names_its_nodes,
    the_browser_has_logged_nothing_and_loaded_nothing_from_elsewhere,
]
