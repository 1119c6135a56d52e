"""The page while a `SickCluster` gets worse. Each test goes on where the one before it has ended."""

import re
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.console.sick_cluster import running_sick_cluster
from tests.console.watch import IS_WHOLE, PHONE, SIZE, edited
from tests.harness.until import until

LAPTOP = {"width": 1280, "height": 720}
NO_VALUE = "\N{EN DASH}"


@pytest.fixture(scope="module")
def cluster(binary, module_path):
    with running_sick_cluster(binary, module_path) as cluster:
        yield cluster


def _row(page: Page, kind: str) -> Locator:
    return page.locator(f'#problems [data-kind="{kind}"]')


def _all_problems_are_in_view(page: Page) -> None:
    page.set_viewport_size(LAPTOP)
    page.evaluate("scrollTo(0, 0)")
    for row in page.locator("#problems .problem").all():
        expect(row).to_be_in_viewport(ratio=0.99)


def test_the_database_is_on_the_map_and_its_bytes_are_shown_once(watch):
    page = watch.page
    watch.all_serve()
    expect(page.locator("#problems-title")).to_have_text("No problems")
    expect(page.locator(".database .state")).to_have_text("serving")
    expect(page.locator("#links .store:not(.down)")).to_have_count(3)
    with watch.send_blobs(watch.cluster.nodes[0]):
        expect(page.locator(".database")).to_contain_text(re.compile(f"{SIZE} of 1 GiB"))
    expect(page.locator("#totals")).to_contain_text(re.compile(f"{SIZE} of 1 GiB"))
    expect(page.locator("#totals > div", has_text="Admission").locator("dd")).to_have_text("off at 3 nodes")
    expect(page.locator(".node .usage")).to_have_text(["0 clients"] * 3)


def test_pod_names_are_not_cut(watch):
    names = watch.page.locator(".node > b")
    expect(names).to_have_text([node.name for node in watch.cluster.nodes[:3]])
    for size in (PHONE, LAPTOP):
        watch.page.set_viewport_size(size)
        until("each name is whole", lambda: all(name.evaluate(IS_WHOLE) for name in names.all()))


def test_services_that_are_off_have_no_plots(watch):
    titles = ["Vault requests", "Mailbox blobs", "Vault latency", "Mailbox latency", "Refusals"]
    expect(watch.page.locator("figure:visible h2")).to_have_text(titles)


def test_a_panel_has_uptime_cpu_memory_and_disk(watch):
    facts = {"Uptime": r"\d+ (s|min)", "CPU": r"\d+ %", "Memory": SIZE, "Disk": f"{SIZE} free of {SIZE}"}
    with watch.panel(watch.cluster.nodes[1]):
        for term, value in facts.items():
            expect(watch.fact(term)).to_have_text(re.compile(f"^{value}"))


def test_a_node_with_a_full_disk_is_red_and_has_no_latency(watch):
    page, full = watch.page, watch.cluster.nodes[3]
    watch.cluster.start(full)
    expect(watch.node(full)).to_contain_text("Disk full")
    expect(watch.node(full)).to_have_attribute("data-tone", "bad")
    latency = page.locator('.legend [data-line="store_median"] b')
    # The blobs of an earlier test count for five readings.
    expect(latency).to_have_text(NO_VALUE)
    with watch.send_blobs(full):
        expect(page.locator('.legend [data-line="blob: disk_full"] b')).to_have_text(re.compile("[1-9]"))
        assert latency.text_content() == NO_VALUE, latency.text_content()


def test_a_failed_order_of_a_certificate_is_a_warning(watch):
    expect(_row(watch.page, "certificate_order_failed")).to_have_attribute("data-tone", "warn")
    tags = watch.node(watch.cluster.nodes[3]).locator(".tags > *")
    expect(tags).to_have_text(["Disk full", "Certificate order failed"])


def test_a_node_without_its_database_is_red_and_not_ready(watch):
    page, (first, second, *_) = watch.page, watch.cluster.nodes
    watch.cluster.shut_out(second)
    expect(watch.node(second)).to_contain_text("Database away")
    expect(watch.node(second)).to_have_attribute("data-tone", "bad")
    expect(page.locator("#links .store.down")).to_have_attribute("data-id", second.name)
    expect(page.locator(".database")).to_contain_text(f"Unavailable to {second.name}")
    expect(watch.node(first)).to_have_attribute("data-tone", "good")
    with watch.panel(second):
        problem = page.locator('#own-problems [data-kind="database_away"]')
        expect(problem).to_contain_text("not permitted to log in")
        expect(problem).to_contain_text("What to do: Check that the database runs")
    with watch.panel(first):
        expect(page.locator("#own-problems .problem")).to_have_count(0)
    expect(watch.node(second).locator(".state")).to_have_text("not ready")


def test_four_problems_and_the_map_are_seen_without_scrolling(watch):
    page, (_, second, third, fourth) = watch.page, watch.cluster.nodes
    watch.cluster.processes[third].kill()
    kinds = {"database_away": second, "node_down": third, "disk_full": fourth, "certificate_order_failed": fourth}
    for kind, node in kinds.items():
        expect(_row(page, kind).locator(".where")).to_have_text(node.name)
    _all_problems_are_in_view(page)
    for node in watch.cluster.nodes:
        expect(watch.node(node)).to_be_in_viewport(ratio=0.99)
    expect(page.locator("#totals")).to_contain_text("1 of 4 healthy")
    _row(page, "disk_full").locator("summary").press("Enter")
    expect(_row(page, "disk_full").locator("div > .advice")).to_be_visible()
    _row(page, "disk_full").locator("summary").press("Enter")


def test_the_problems_of_a_large_cluster_are_seen_without_scrolling(watch):
    def enlarge(cluster: dict[str, Any]) -> None:
        ids = [f"production-relay-waystation-{number}" for number in range(40)]
        cluster["nodes"] = [cluster["nodes"][0] | {"id": name} for name in ids]
        first = cluster["problems"]["problems"][0]
        cluster["problems"]["problems"] = [
            first | {"kind": f"later_kind_{index % 20}", "detail": f"{name} {first['detail']}", "node_ids": [name]}
            for index, name in enumerate(ids)
        ]

    with edited(watch.page, enlarge):
        expect(watch.page.locator("#problems .problem")).to_have_count(20)
        _all_problems_are_in_view(watch.page)
        expect(watch.page.locator('.node[data-tone="bad"]')).to_have_count(40)
        assert watch.page.locator(".node > b").last.evaluate(IS_WHOLE)


def test_what_a_silent_node_does_not_tell_is_unknown(watch):
    def silence(cluster: dict[str, Any]) -> None:
        cluster["nodes"] = [node | {"vitals": None, "cores": None} for node in cluster["nodes"]]

    with edited(watch.page, silence), watch.panel(watch.cluster.nodes[0]):
        for term in ("Uptime", "CPU", "Memory", "Disk"):
            expect(watch.fact(term)).to_have_text("unknown")
        expect(watch.page.locator("figure:visible")).to_have_count(8)


def test_the_bytes_of_a_database_that_is_down_are_unknown(watch):
    watch.cluster.database.stop()
    expect(watch.page.locator(".database .state")).to_have_text("unavailable")
    expect(watch.page.locator(".database dd")).to_have_text(["unknown", "unknown"])
    expect(watch.page.locator("#totals")).to_contain_text("0 B or more")


def test_the_browser_has_logged_nothing_and_loaded_nothing_from_elsewhere(watch):
    assert not watch.errors, watch.errors
