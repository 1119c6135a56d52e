"""The page while an operator works on the cluster, partly on a phone. Each test goes on where the last has ended."""

import re
import subprocess

import pytest
from playwright.sync_api import expect

from tests.console.cluster import running_cluster
from tests.console.watch import RECIPIENT, post
from tests.harness.until import until

# The elements that reach beyond the screen, or that have to be scrolled sideways.
TOO_WIDE = """() => [...document.querySelectorAll("body, dialog, #details-body, td, .remote")]
    .filter((one) => one.scrollWidth > one.clientWidth + 1 || one.getBoundingClientRect().right > innerWidth + 1)
    .map((one) => one.id || one.textContent)"""
SELECTION = "getSelection().toString().trim()"


@pytest.fixture(scope="module")
def cluster(binary, module_path):
    with running_cluster(binary, module_path, 3) as cluster:
        yield cluster


def test_an_address_is_listed_once_and_one_attachment_is_counted_as_one(watch, binary, tmp_path):
    page, first = watch.page, watch.cluster.nodes[0]
    watch.all_serve()
    options = ["--url", first.url, "--key", tmp_path / "key", "--attach", __file__]
    subprocess.run([binary, "send", *options, RECIPIENT], check=True, timeout=60, env={}, stdin=subprocess.DEVNULL)
    post(first, b"anonymous")
    watch.node(first).click()
    expect(page.locator("#senders tbody td:nth-child(2)")).to_have_text(["key", "address, 2 senders"])
    expect(page.locator("#mailboxes header")).to_contain_text("1 attachment took")


def test_selected_text_outlasts_a_refresh_of_its_row(watch):
    row = watch.page.locator("#mailboxes tbody tr")
    row.locator(".hash").click()
    post(watch.cluster.nodes[0], b"another")
    expect(row.locator("td").nth(1)).to_have_text("3")
    assert watch.page.evaluate(SELECTION) == row.locator(".hash").text_content()


def test_the_keyboard_copies_a_hash(watch):
    page = watch.page
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.get_by_role("button", name="Close").focus()
    for key in ("Tab", "Tab", "Enter"):
        page.keyboard.press(key)
    shown = page.locator("#mailboxes .hash").text_content()
    until("the hash is copied", lambda: page.evaluate("navigator.clipboard.readText()") == shown)
    post(watch.cluster.nodes[0], b"refreshes the row")
    expect(page.locator("#mailboxes tbody td").nth(1)).to_have_text("4")
    expect(page.locator("#mailboxes button")).to_be_focused()


def test_selected_text_moves_with_its_row(watch):
    moved = watch.page.evaluate(
        """async () => {
            const { html, show } = await import("/dom.js");
            const list = document.getElementById("details-body").appendChild(html("ul"));
            const draw = (keys) => show(list, ...[...keys].map((key) => html("li", { "data-key": key }, key)));
            draw("abc");
            getSelection().selectAllChildren(list.children[1]);
            const seen = ["bca", "cab", "dbc"].map((keys) => (draw(keys), `${list.textContent} ${getSelection()}`));
            list.remove();
            return seen;
        }"""
    )
    assert moved == ["bca b", "cab b", "dbc b"]


@pytest.mark.parametrize("width", [390, 320])
def test_the_panel_fits_a_phone_and_shows_whole_hashes(watch, tmp_path, width):
    page, first = watch.page, watch.cluster.nodes[0]
    page.set_viewport_size({"width": width, "height": 740})
    key = str(tmp_path / "key")
    watch.cluster.run("id", "--key", key).finish(60)
    with watch.cluster.run("receive", "--follow", "--url", first.url, "--key", key):
        expect(page.locator("#sessions tbody")).to_contain_text("key proven")
        assert page.evaluate(TOO_WIDE) == []
    for shown in page.locator(".hash").all():
        assert shown.evaluate("(hash) => hash.scrollWidth <= hash.clientWidth")


def test_the_hash_of_a_sender_can_be_blocked_and_purged(watch):
    page, first = watch.page, watch.cluster.nodes[0]
    for kind in ("key", "address"):
        page.locator("#senders tbody tr", has_text=kind).locator(".hash").click()
        copied = page.evaluate(SELECTION)
        if kind == "key":
            watch.admin(first, "block", copied)
            expect(page.locator("#senders tbody tr", has_text=copied)).to_contain_text("key, blocked")
        watch.admin(first, "purge", "--sender", copied)
    expect(watch.fact("Stored")).to_have_text(re.compile("^0 B"))
    expect(page.locator("#mailboxes .note")).to_have_text("None.")


def test_back_closes_the_panel_and_closing_it_leaves_nothing_to_go_back_to(watch):
    page = watch.page
    page.go_back()
    expect(page.locator("#details")).to_be_hidden()
    page.go_forward()
    page.reload()
    expect(page.locator("#details-title")).to_have_text(watch.cluster.nodes[0].name)
    page.get_by_role("button", name="Close").click()
    expect(page.locator("#details")).to_be_hidden()
    assert page.evaluate("[location.href, history.state]") == [watch.url, None]


def test_a_warning_of_a_region_opens_by_touch_or_keyboard_and_stays_open(watch):
    warning = watch.page.locator("#federated [data-kind=warning] details").first
    expect(warning.locator("p")).to_be_hidden()
    warning.locator("summary").click()
    for _ in range(2):
        with watch.page.expect_response("**/api/cluster*"):
            expect(warning.locator("p")).to_be_visible()
    assert watch.page.evaluate(TOO_WIDE) == []
    watch.page.keyboard.press("Enter")
    expect(warning.locator("p")).to_be_hidden()


def test_a_node_that_drains_between_two_readings_has_left(watch):
    page, last = watch.page, watch.cluster.nodes[2]
    # Without a page, the console takes no readings.
    page.goto("about:blank")
    watch.cluster.processes[last].stop()
    page.goto(watch.url)
    expect(watch.node(last).locator(".state")).to_have_text("left")
    expect(page.locator("#problems-title")).to_have_text("No problems")
    expect(page.locator("#totals")).to_contain_text("2 of 2 healthy")


def test_a_dismissed_node_is_no_problem(watch):
    page, (first, second, _) = watch.page, watch.cluster.nodes
    watch.cluster.processes[second].kill()
    expect(watch.node(second)).to_contain_text("Node lost")
    watch.admin(first, "dismiss", second.name)
    expect(watch.node(second)).to_have_count(0)
    expect(page.locator("#problems-title")).to_have_text("No problems")


def test_the_panel_turns_grey_and_shows_the_notice_when_the_node_is_away(watch):
    page, first = watch.page, watch.cluster.nodes[0]
    watch.node(first).click()
    expect(page.locator("#settings")).to_contain_text("RELAY_NODE_ID")
    watch.cluster.processes[first].kill()
    notice = page.locator("#details").get_by_role("alert")
    expect(notice).to_contain_text("The node is away")
    expect(notice).to_be_in_viewport(ratio=0.99)
    for part in ("#details-state", "#details-body"):
        expect(page.locator(part)).to_have_css("filter", "grayscale(1)")
    until("the details have failed too", lambda: "outdated" in (page.locator("#details").get_attribute("class") or ""))
    expect(page.locator("#settings")).to_contain_text("RELAY_NODE_ID")
    page.keyboard.press("Escape")
    expect(page.locator("#details")).to_be_hidden()
    expect(page.get_by_role("alert")).to_be_visible()


def test_the_browser_has_logged_nothing_and_loaded_nothing_from_elsewhere(watch):
    assert not watch.errors, watch.errors
