"""The page of two regions. Each test goes on where the one before it has ended."""

import re
import time
from typing import Any

import pytest
from playwright.sync_api import expect

from tests.console.cluster import MARKUP, REMOTE_URL, running_cluster
from tests.console.watch import IS_WHOLE, RECIPIENT, edited
from tests.harness.until import until

# A vault, in a tab of its own: the console's page may connect to nothing else.
VAULT = """async ([url, vault_id]) => {
    const base64 = (bytes) => btoa(String.fromCharCode(...new Uint8Array(bytes)));
    const { privateKey, publicKey } = await crypto.subtle.generateKey("Ed25519", true, ["sign"]);
    const [timestamp, nonce] = [new Date().toISOString(), "n".repeat(32)];
    const signed = new TextEncoder().encode(vault_id + timestamp + nonce);
    const signature = base64(await crypto.subtle.sign("Ed25519", privateKey, signed));
    const key = base64(await crypto.subtle.exportKey("raw", publicKey));
    const payload = { vault_id, public_key: key, signing_public_key: key, timestamp, nonce: btoa(nonce), signature };
    const socket = (window.socket = new WebSocket(`${url}/ws`));
    socket.onopen = () => socket.send(JSON.stringify({ type: "register", payload, timestamp }));
    return new Promise((resolve) => (socket.onmessage = socket.onclose = (event) => resolve(event.data ?? "closed")));
}"""


@pytest.fixture(scope="module")
def cluster(binary, module_path):
    with running_cluster(binary, module_path, 3) as cluster:
        yield cluster


def test_the_page_shows_the_nodes_their_links_and_the_other_region(watch):
    watch.all_serve()
    expect(watch.page.locator(".node b")).to_have_text([node.name for node in watch.cluster.nodes])
    expect(watch.page.locator(".node .usage")).to_have_text([re.compile(r"0 clients\s*0 B of 1 GiB")] * 3)
    expect(watch.page.locator("#links .up")).to_have_count(3)
    expect(watch.page.locator("#federated h3")).to_have_text("Region us")
    expect(watch.page.locator("#federated .connector")).to_have_text("3 of 3 up")
    expect(watch.page.locator("#federated [data-kind=warning]")).to_contain_text("RELAY_NOISE_STATIC_KEY differs")


def test_markup_from_another_cluster_is_text(watch):
    expect(watch.page.locator("#federated")).to_contain_text(REMOTE_URL)
    expect(watch.page.locator("#federated :is(img, b)")).to_have_count(0)


def test_the_keyboard_opens_a_node_where_the_markup_of_a_client_is_hashed(watch):
    page, second = watch.page, watch.cluster.nodes[1]
    with page.context.browser.new_page() as client:
        client.goto(f"http://{second.addresses['LISTEN']}/health")
        answer = client.evaluate(VAULT, [second.url, MARKUP])
        assert '"registered":true' in answer, answer
        expect(watch.node(second)).to_contain_text("1 client")
        for key in ("Tab", "ArrowRight", "Enter"):
            page.keyboard.press(key)
        expect(page.locator("#details-title")).to_have_text(second.name)
        expect(page.locator("#sessions tbody td")).to_contain_text([re.compile("^vault-"), re.compile("^[0-9a-f]{8}$")])
    expect(page.locator("#settings tr", has_text="RELAY_NODE_ID")).to_contain_text(second.name)
    expect(page.locator("#settings tr", has_text="RELAY_CLUSTER_SECRET")).to_contain_text("(hidden)")
    expect(page.locator("#details")).not_to_contain_text("onerror")
    page.keyboard.press("Escape")
    expect(watch.node(second)).to_be_focused()


def test_plots_move_with_the_traffic_of_other_nodes(watch):
    page, (_, second, third) = watch.page, watch.cluster.nodes
    expect(page.locator('.legend [data-line="requests"] b')).to_have_text("0")
    light = ["--in-flight", "1", "--seconds", "300"]
    with (
        watch.cluster.run("bench", "vault", "--agent-url", second.url, "--vault-url", third.url, *light),
        watch.cluster.run("bench", "mailbox", "--url", third.url, "--clients", "1", "--mailboxes", "1000", *light),
    ):
        for line in ("requests", "responses", "blobs_stored", "vault_p99", "store_median"):
            expect(page.locator(f'.legend [data-line="{line}"] b')).to_have_text(re.compile("[1-9]"))
        path = page.locator('path[data-line="requests"]')
        drawn = path.get_attribute("d")
        until("the line of requests moves", lambda: path.get_attribute("d") != drawn)
    for line in ("circuits", "allocations"):
        expect(page.locator(f'.legend [data-line="{line}"] b')).to_have_text("0")
    page.locator('[data-plot="vaults"]').press("ArrowLeft")
    expect(page.locator('[data-plot="vaults"] .cursor')).to_have_count(1)
    expect(watch.node(third)).to_contain_text(re.compile("[KMG]iB"))
    watch.node(third).click()
    expect(page.locator("#mailboxes tbody tr").first).to_contain_text(re.compile("[0-9a-f]{64}"))
    page.get_by_role("button", name="Close").click()


def test_the_keys_of_one_address_are_added_up_among_the_senders(watch, tmp_path):
    page, first = watch.page, watch.cluster.nodes[0]
    for key in ("one", "two"):
        options = ["--url", first.url, "--key", str(tmp_path / key), "--file", __file__]
        watch.cluster.run("send", *options, RECIPIENT).finish(60)
    watch.node(first).click()
    expect(page.locator("#senders tbody tr")).to_contain_text(["key", "key", "address, 2 senders"])
    expect(page.locator("#senders")).not_to_contain_text("127.0.0.1")
    page.get_by_role("button", name="Close").click()


def test_a_tile_shows_how_full_its_store_is(watch):
    def fill(cluster: dict[str, Any]) -> None:
        cluster["nodes"][0]["usage"]["store"]["stored_bytes"] = 3 << 28

    tile = watch.node(watch.cluster.nodes[0])
    with edited(watch.page, fill):
        expect(tile).to_contain_text("768 MiB of 1 GiB")
        assert tile.locator("progress").evaluate("(bar) => bar.position") == 0.75


def test_a_double_click_opens_each_node_and_one_click_beside_the_panel_closes_it(watch):
    page = watch.page
    for node in watch.cluster.nodes:
        watch.node(node).dblclick()
        expect(page.locator("#settings tr", has_text="RELAY_NODE_ID")).to_contain_text(node.name)
        expect(page.locator("#details")).to_be_visible()
        page.mouse.click(5, 5)
        expect(page.locator("#details")).to_be_hidden()


def test_the_page_fits_a_phone_in_both_themes(watch):
    page, backgrounds = watch.page, set()
    page.set_viewport_size({"width": 360, "height": 740})
    for theme in ("dark", "light"):
        page.emulate_media(color_scheme=theme)
        until("nothing is wider than the screen", lambda: page.evaluate("document.body.scrollWidth <= innerWidth"))
        backgrounds.add(page.evaluate("getComputedStyle(document.body).backgroundColor"))
    assert len(backgrounds) == 2, backgrounds


def test_a_killed_node_is_shown_as_down(watch):
    """The delay is only printed, because the nodes of a busy machine wait longer for each other on purpose."""
    cluster, last = watch.cluster, watch.cluster.nodes[2]
    watch.all_serve()
    cluster.processes[last].kill()
    killed = time.monotonic()
    until("the node is shown as down", lambda: watch.node(last).get_attribute("data-state") == "down")
    print(f"the node was shown as down after {time.monotonic() - killed:.1f} s")


def test_a_problem_is_listed_with_advice_until_it_ends(watch):
    problem, last = watch.page.locator('.problem[data-kind="node_lost"]'), watch.cluster.nodes[2]
    expect(problem.first).to_contain_text(f"node {last.name}")
    expect(problem.first).to_contain_text("What to do: Start it again")
    expect(watch.node(last)).to_contain_text("Node lost")
    expect(watch.node(watch.cluster.nodes[0])).not_to_contain_text("Node lost")
    watch.cluster.start(last)
    watch.all_serve()
    expect(problem).to_have_count(0)


@pytest.mark.parametrize("width", [390, 320])
def test_the_title_of_a_problem_stays_on_one_line_beside_a_generated_id(watch, width):
    name = "a-host-with-a-long-name-0123456789abcdef"

    def lose(cluster: dict[str, Any]) -> None:
        texts = {"subject": name, "detail": f"node {name} has died", "advice": "Start it again."}
        cluster["problems"]["problems"] = [{"kind": "node_lost", "since_ms": cluster["at_ms"], "node_ids": [], **texts}]

    watch.page.set_viewport_size({"width": width, "height": 740})
    with edited(watch.page, lose):
        expect(watch.page.locator("#problems .where")).to_have_text(name)
        assert watch.page.locator("#problems summary h3").evaluate(IS_WHOLE)


def test_a_broken_link_to_the_other_region_is_shown(watch):
    watch.cluster.processes[watch.cluster.remote].kill()
    expect(watch.page.locator("#federated .state")).to_have_text("down")
    expect(watch.page.locator("#federated .connector")).to_have_text("0 of 3 up")
    expect(watch.page.locator('#problems [data-kind="federation_down"] .where')).to_have_text("Between regions")
    expect(watch.page.locator(".node .state")).to_have_text(["serving"] * 3)
    expect(watch.page.locator("#totals")).to_contain_text("3 of 3 healthy")
    watch.cluster.start(watch.cluster.remote)
    watch.all_serve()


def test_the_problems_of_the_other_region_have_plain_names(watch):
    def sicken(cluster: dict[str, Any]) -> None:
        drain = {"kind": "node_lost", "detail": "node us-2 was drained", "drained": True}
        cluster["federated"][0]["problems"] = [{"kind": "disk_full", "detail": "the disk of us-1 is full"}, drain]

    with edited(watch.page, sicken):
        problem = watch.page.locator("#federated [data-kind=problem]")
        expect(problem.locator("summary")).to_have_text("Disk full")
        problem.locator("summary").click()
        expect(problem.get_by_text("the disk of us-1 is full")).to_be_visible()
        expect(watch.page.locator("#federated [data-kind=drain] summary")).to_have_text("Node drained")


def test_the_page_says_that_its_node_is_away_and_comes_back(watch):
    first = watch.cluster.nodes[0]
    watch.cluster.processes[first].kill()
    expect(watch.page.get_by_role("alert")).to_contain_text("The node is away")
    watch.cluster.start(first)
    expect(watch.page.locator("#status")).to_have_text("Live")
    expect(watch.page.get_by_role("alert")).to_have_count(0)
    watch.all_serve()


def test_the_browser_has_logged_nothing_and_loaded_nothing_from_elsewhere(watch):
    assert not watch.errors, watch.errors


def test_the_page_outlives_a_restart_of_the_console(watch):
    """This comes last, because a browser logs each connection that is refused."""
    watch.console.kill()
    expect(watch.page.get_by_role("alert")).to_contain_text("The console is away")
    watch.cluster.start_console()
    expect(watch.page.locator("#status")).to_have_text("Live")
