"""Types examples/README.md, and uses its pages in Chromium. Each test goes on where the one before it has ended."""

import pytest
from playwright.sync_api import Page, expect

from tests.console.browser import tab
from tests.examples import frames
from tests.examples.readme import running_shell, sections
from tests.harness import loopback
from tests.harness.tools import ROOT
from tests.harness.until import until

pytestmark = pytest.mark.page(name="examples/README.md")

README = ROOT / "examples/README.md"
NODES = ["ws://127.0.0.1:8081", "ws://127.0.0.1:8082"]
ON_MAILBOXES = ["A mailbox", "A shared document", "A group with forward secrecy"]
ON_PEERS = ["Two libp2p peers", "A message for an offline peer"]
MAX_LINES = 79
TIMEOUT_SECONDS = 90


@pytest.fixture(scope="module")
def shell(clone, environment, module_path):
    with running_shell(README, clone / "examples", module_path / "shell.log", environment) as shell:
        try:
            shell.follow("Start two nodes")
        finally:
            # A failed test shows only the logs at the top of the folder.
            for log in module_path.glob("tmp.*/*.log"):
                (module_path / log.name).hardlink_to(log)
        yield shell


@pytest.fixture(scope="module")
def urls(shell):
    """The pages that the commands have printed."""
    until("the web server answers", lambda: loopback.get("127.0.0.1:8000", "/"))
    return [line for line in shell.all_output().splitlines() if line.startswith("http://127.0.0.1:8000/")]


@pytest.fixture(scope="module")
def window(shell):
    """A function that opens a page, whose user agrees to every question."""
    with tab("--use-fake-device-for-media-stream=fps=5", "--use-fake-ui-for-media-stream") as first:
        expect.set_options(timeout=TIMEOUT_SECONDS * 1000)

        def open_window(url: str) -> Page:
            assert first.context.browser
            page = first.context.browser.new_page()
            page.set_default_timeout(TIMEOUT_SECONDS * 1000)
            page.on("dialog", lambda dialog: dialog.accept())
            page.goto(url)
            return page

        yield open_window


def test_each_client_to_paste_is_short():
    files = [file for pattern in ("[!.]*/*.py", "[!.]*/*.js") for file in README.parent.glob(pattern)]
    files = [file for file in files if file.parent.name not in ("chat", "mls", "node_modules")]
    files.remove(README.parent / "document/provider.js")
    assert not [file for file in files if len(file.read_bytes().splitlines()) > MAX_LINES]


@pytest.mark.parametrize("heading", [*ON_MAILBOXES, "A vault and its agent", *ON_PEERS, "A call", "An admin call"])
def test_the_commands_of_a_section_print_what_is_shown(shell, heading):
    shell.follow(heading)


def test_both_mailbox_clients_have_proven_their_keys_and_show_no_forged_message(shell):
    shell.type("for n in 1 2; do waystation admin --addr 127.0.0.1:909$n sessions; done; echo ids $alice $bob")
    shell.expect("mailbox-… yes …", times=2)
    _, alice, bob = shell.expect("ids …")[0].split()
    frames.forge(NODES[0], sender=alice, recipient=bob)
    frames.forge(NODES[1], sender=bob, recipient=alice)
    shell.expect("…Dropped a message that does not decrypt.…")
    shell.expect("…Left a blob in the mailbox that this client cannot read…")


def test_python_takes_the_key_of_waystation_id_reads_a_groups_message_and_leaves_a_file(shell):
    shell.type('carol=$(waystation id --key $tmp/carol.key) send="waystation send --url $one --key $tmp/dave.key"')
    shell.type("head -c 600000 /dev/zero | $send $carol; printf 'To both' | $send $carol $bob")
    shell.expect('…: "To both"')
    shell.type("python mailbox/client.py $tmp/carol.key $one &")
    shell.expect("Left a blob…it is a chunk of a file", times=2)
    shell.expect('…: "To both"')
    shell.type("kill $!; echo size $(waystation receive --url $one --key $tmp/carol.key | head -c 600000 | wc -c)")
    shell.expect("size 600000")


def test_the_page_on_mailboxes_has_every_frame_as_the_nodes_send_it(shell):
    assert not frames.missing_types()
    frames.play(NODES)


def test_a_nodes_own_page_has_its_address(window):
    with window("http://127.0.0.1:8081/") as page:
        expect(page.locator("dl").first).to_contain_text(NODES[0])


def test_a_browser_and_python_write_to_each_other(window, urls, shell):
    with window(urls[0]) as page:
        me = page.inner_text("#me:not(:empty)")
        expect(page.locator("#state")).to_contain_text("connected")
        page.fill("[name=text]", "Grüße from a browser")
        page.click("button")
        expect(page.locator("#log")).to_contain_text("Stored")
        shell.expect(f'{me[:8]}: "Grüße from a browser"')
        shell.type(f"python mailbox/client.py $tmp/alice.key $one {me} '<b>Grüße</b> from Python'")
        expect(page.locator("#log")).to_contain_text("<b>Grüße</b> from Python")


def test_two_windows_call_each_other_through_the_turn_servers_of_both_nodes(window, urls):
    with window(urls[1]) as caller, window(urls[2]) as callee:
        expect(caller.locator("#me")).not_to_be_empty()
        caller.fill("[name=to]", callee.inner_text("#me:not(:empty)"))
        caller.click("button")
        expect(callee.locator("#log")).to_contain_text("Hello through turn:127.0.0.1")
        expect(caller.locator("#log")).to_contain_text("Hello through turn:127.0.0.2")
        for page in (caller, callee):
            expect(page.locator("video")).not_to_have_js_property("videoWidth", 0)


def test_the_libp2p_peer_stays_connected_until_its_node_restarts_and_is_then_reached_again(shell):
    [(_, start)] = sections(README)["Start two nodes"]
    assert "Lost the relay" not in shell.all_output(), "the peer has lost its connection to a running node"
    shell.type("kill %1; wait %1")
    shell.expect("…Lost the relay …")
    shell.type(start[start.index("for n in 1 2") :].replace("for n in 1 2", "for n in 1"))
    shell.type('until node circuit/peer.js $(address 2) $(cat $tmp/peer.id) "Welcome back"; do sleep 1; done')
    shell.expect("Welcome back to you too, …")


def test_the_nodes_stop_and_no_section_is_left_out(shell):
    shell.follow("Stop")
    assert list(shell.untyped) == ["Install the libraries"]
