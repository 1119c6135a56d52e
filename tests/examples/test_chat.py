"""Types `make chat`, has browsers use the chat, and presses Ctrl+C. Each test goes on where the last one has ended."""

import json
import os
import re
import shlex
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.examples import chat_firefox, conversation
from tests.examples.conversation import BACKLOG_SECONDS, MEDIA_ROUTE, TIMEOUT_SECONDS, USE_DATABASE, in_chromium, write
from tests.harness.ports import RESERVATION_HOST
from tests.harness.process import Process
from tests.harness.until import until

pytestmark = pytest.mark.page(name="examples/README.md")

MAX_ENTRIES = 5000
BACKLOG_LINES = 2000
RING_MS = 60_000
PORT = 8200
PROCESS_SECONDS = 120


@contextmanager
def _terminal(clone: Path, environment: dict[str, str], log: Path, *command: str) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a command in a process group, as a terminal does."""
    with log.open("wb") as file:
        process = subprocess.Popen(
            # A background job, as this test may be, passes on to its children that they ignore Ctrl+C.
            ["env", "--default-signal=INT", *command],
            cwd=clone,
            # The nodes would not start if the setting reached them.
            env=environment | {"RELAY_CONFIG": "missing.toml"},
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            process_group=0,
        )
    try:
        yield process
    finally:
        _signal_group(process.pid, signal.SIGKILL)
        process.wait()


def _leaves_nothing_behind(process: subprocess.Popen[bytes], folder: Path) -> None:
    process.wait(PROCESS_SECONDS)
    assert not list(folder.glob("waystation-chat-*")), "the nodes' data is left"
    until("all processes have ended", lambda: not _signal_group(process.pid, 0))


def _signal_group(group: int, number: int) -> bool:
    with suppress(ProcessLookupError):
        os.killpg(group, number)
        return True
    return False


@pytest.fixture(scope="module")
def push_service(clone, module_path):
    """The `url` of the library's stand-in for Firefox's push service, and the `settings` to push there."""
    log = module_path / "push-service.log"
    with Process("the push service", ["node", clone / "clients/js/test/support/autopush.js", module_path], log):
        until("the push service is ready", lambda: log.read_text().endswith("}\n"))
        yield json.loads(log.read_text())


@pytest.fixture(scope="module")
def make(clone, environment, module_path, push_service):
    """The process of `make chat`, whose nodes may use the push service."""
    log, binary = module_path / "chat.log", module_path / "trusting-waystation"
    names = ("RELAY_OUTBOUND_CA_FILE", "RELAY_WEB_PUSH_ALLOWED_NETWORKS")
    settings = shlex.join(f"{name}={push_service['settings'][name]}" for name in names)
    binary.write_text(f'#!/bin/sh\nexec env {settings} waystation "$@"\n')
    binary.chmod(0o755)
    with _terminal(clone, environment, log, "make", "chat", f"BINARY={binary}") as make:
        until("the chat runs", lambda: make.poll() is not None or "Ctrl+C" in log.read_text(), PROCESS_SECONDS)
        assert make.poll() is None
        yield make


@pytest.fixture(scope="module")
def urls(make, module_path):
    alice, bob, _ = re.findall(r"http://localhost\S+", (module_path / "chat.log").read_text())
    return alice, bob


@pytest.fixture(scope="class")
def chat(clone, module_path, urls):
    with in_chromium(clone, module_path / "chromium", *urls) as chat:
        yield chat


def test_the_chat_says_that_a_port_is_in_use_and_leaves_nothing_behind(clone, environment, module_path):
    log, command = module_path / "chat.log", ["examples/chat/start.sh", "waystation"]
    with socket.create_server(("127.0.0.1", PORT + 2)), _terminal(clone, environment, log, *command) as start:
        assert start.wait(PROCESS_SECONDS) == 1
        assert f"{PORT + 2}" in log.read_text() and "CHAT_PORT" in log.read_text()
        _leaves_nothing_behind(start, module_path)


def test_the_chat_listens_on_loopback_only_and_its_nodes_and_server_refuse_what_they_should(make):
    sockets = subprocess.check_output(["ss", "--no-header", "--listening", "--numeric", "--tcp", "--udp"], text=True)
    # Other tests in this network may hold the reservations of their ports.
    expected = ("127.0.0.1:", f"{RESERVATION_HOST}:")
    others = [line for line in sockets.splitlines() if not line.split()[4].startswith(expected)]
    assert not others, others
    device = "ab" * 32
    for node in (PORT + 1, PORT + 2):
        assert _status(node, "POST", f"/v1/mailboxes/{device}") == 401, "a node admits strangers"
    assert _status(PORT, "PUT", f"/alice/session?device={device}", host="other.example") == 403, "another host"
    assert _status(PORT, "PUT", f"/dave/session?device={device}") == 403, "an unknown user"
    assert _status(PORT, "PUT", "/alice/session?device=ab") == 400, "a malformed id"
    assert _status(PORT, "GET", f"/alice/session?device={device}") == 404, "a link adds a device"
    assert _status(PORT, "GET", "/", host="other.example") == 403, "the start page of another host"
    assert _status(PORT, "GET", "/alice/server.js") == 404, "a file that is not public"


class TestInChromium:
    """These tests share one browser, which closes after the last of them."""

    def test_messages_cross_two_nodes_and_stay_text(self, chat):
        assert chat.alice.get_attribute("#state", "title") != chat.bob.get_attribute("#state", "title")
        for sender, recipient in ((chat.alice, chat.bob), (chat.bob, chat.alice)):
            write(sender, "<b>Grüße</b>")
            expect(recipient.locator(".received")).to_contain_text("<b>Grüße</b>")

    def test_a_photo_arrives_scaled_down_and_another_file_is_refused(self, chat):
        chat.alice.locator("#photo").evaluate(conversation.PICK_PHOTO)
        expect(chat.bob.locator(".received img")).to_have_js_property("naturalWidth", 1600)
        chat.alice.set_input_files("#photo", __file__)
        expect(chat.alice.locator("#error")).to_contain_text("could not be decoded")

    def test_the_page_downloads_a_video_of_which_its_worker_has_told(self, chat):
        chat.close_bob()
        chat.alice.locator("#photo").evaluate(conversation.PICK_VIDEO)
        expect(chat.alice.locator(".video.sent progress")).to_have_js_property("position", 1)
        chat.push_to_bob(expected="Video")
        chat.bob = chat.open(chat.bob.url)
        expect(chat.bob.locator(".received video")).to_have_js_property("videoWidth", 320)
        expect(chat.bob.locator(".video progress")).to_have_js_property("position", 1)
        expect(chat.bob.locator(".video progress")).to_be_hidden()

    def test_strange_and_malformed_messages_are_dropped_and_an_older_chats_photo_is_shown(self, chat):
        before = chat.bob.locator(".bubble").count()
        secret = chat.alice.evaluate(USE_DATABASE, ["keys", "get", ["secret"]])
        chat.run(conversation.SEND_ODD_MESSAGES, chat.alice.url, secret)
        expect(chat.bob.locator(".bubble").last).to_contain_text("Last")
        expect(chat.bob.locator(".bubble")).to_have_count(before + 2)
        expect(chat.bob.locator(".received img").last).to_have_js_property("naturalWidth", 1)
        expect(chat.bob.locator(".bubble").last).to_have_attribute("data-chat", "Alice")

    def test_a_second_browser_loses_nothing_and_both_get_the_whole_chat(self, chat):
        chat.close_bob()
        write(chat.alice, "Before")
        with chat.other_browser() as browser:
            laptop = browser.new_page()
            laptop.goto(chat.alice.url)
            write(laptop, "From the laptop")
            expect(chat.alice.locator(".synced")).to_contain_text("From the laptop")
            write(chat.alice, "After")
            chat.bob = chat.open(chat.bob.url)
            for text in ("Before", "From the laptop", "After"):
                expect(chat.bob.locator(".received", has_text=text)).to_have_count(1)
            write(chat.bob, "To both")
            for page in (chat.alice, laptop):
                expect(page.locator(".received").last).to_contain_text("To both")

    def test_both_users_are_warned_of_the_added_device(self, chat):
        for page, account in ((chat.alice, "your account"), (chat.bob, "Alice's account")):
            expect(page.locator(".warning:visible")).to_contain_text([f"was added to {account}"])

    def test_the_group_sees_who_types_and_who_has_written(self, chat):
        with chat.open(chat.alice.url.replace("alice", "carol")) as carol:
            for page in (carol, chat.bob):
                page.get_by_role("button", name="Everyone").click()

            def bob_sees_her_type() -> bool:
                carol.press("#text", "x")
                return bool(chat.bob.text_content("#typing") == "Carol is typing…")

            until("Bob sees that Carol types", bob_sees_her_type, TIMEOUT_SECONDS)
            write(carol, "Hello, all")
        expect(chat.bob.locator(".bubble:visible")).to_contain_text("CarolHello, all")
        expect(chat.bob.locator("#typing")).to_be_empty()
        expect(chat.alice.locator(".unread")).to_have_text("Everyone")
        expect(chat.alice.get_by_text("Hello, all")).to_be_hidden()

    def test_a_push_notifies_while_the_page_is_closed(self, chat):
        chat.close_bob()
        write(chat.alice, "Are you there?")
        chat.push_to_bob(expected="Are you there?")
        chat.bob = chat.open(chat.bob.url)
        expect(chat.bob.locator(".received", has_text="Are you there?")).to_have_count(1)

    def test_a_call_reaches_a_closed_page_and_its_media_passes_the_turn_servers_of_both_nodes(self, chat):
        chat.close_bob()
        chat.alice.click("#dial")
        expect(chat.alice.locator(".offer.sent")).to_have_count(1)
        chat.push_to_bob(expected="Video call")
        chat.bob = chat.open(chat.bob.url)
        chat.bob.click("#accept")
        servers = set()
        for page in (chat.alice, chat.bob):
            servers.add(until("media flows through TURN", partial(page.evaluate, MEDIA_ROUTE), TIMEOUT_SECONDS))
            expect(page.locator("#remote")).to_be_visible()
            expect(page.locator("#remote")).not_to_have_js_property("videoWidth", 0)
        assert len(servers) == 2, servers
        chat.bob.click("#hangup")
        chat.expect_no_call()

    def test_a_call_can_be_declined(self, chat):
        chat.bob.click("#dial")
        chat.alice.click(".ringing #hangup")
        chat.expect_no_call()

    def test_a_backlog_of_five_writers_is_shown_in_its_order(self, chat):
        chat.close_bob()
        chat.run(conversation.WRITE_BACKLOG, chat.alice.url, str(BACKLOG_LINES))
        chat.bob = chat.open(chat.bob.url)
        lines = chat.bob.locator(".bubble[data-chat=Everyone]")
        # The group had one line before.
        expect(lines).to_have_count(1 + BACKLOG_LINES, timeout=BACKLOG_SECONDS * 1000)
        shown = re.findall(r"\[(\d+)\]", "".join(lines.all_text_contents()))
        assert shown == [str(number) for number in range(BACKLOG_LINES)], shown

    def test_the_history_keeps_only_the_latest_entries(self, chat):
        entry = {"kind": "text", "chat": "Carol", "time": 0, "status": "received"}
        entries = [{**entry, "id": f"{n}", "text": f"({n})", "position": n} for n in range(MAX_ENTRIES)]
        chat.alice.evaluate(USE_DATABASE, ["entries", "clear", []])
        chat.alice.evaluate(USE_DATABASE, ["entries", "put", *([entry, entry["id"]] for entry in entries)])
        chat.alice.reload()
        write(chat.alice, "One more")
        expect(chat.alice.locator("#messages > p[data-chat]")).to_have_count(MAX_ENTRIES)
        expect(chat.alice.get_by_text("(0)")).to_have_count(0)
        expect(chat.alice.get_by_text(f"({MAX_ENTRIES - 1})")).to_have_count(1)

    def test_an_unanswered_call_ends(self, chat):
        chat.context.clock.install()
        chat.alice.click("#dial")
        expect(chat.bob.locator("#accept")).to_be_visible()
        chat.context.clock.fast_forward(RING_MS)
        chat.expect_no_call()


def test_in_firefox_the_bell_subscribes_and_a_nodes_push_becomes_a_notification(module_path, push_service, urls):
    chat_firefox.notify_a_closed_page(module_path, push_service["url"], *urls)


def test_the_server_gives_a_device_to_one_user_and_a_user_at_most_twenty(make):
    """Carol has three devices already."""
    statuses = [_status(PORT, "PUT", f"/carol/session?device={number:064x}") for number in range(20)]
    assert statuses == [200] * 17 + [409] * 3, statuses
    assert _status(PORT, "PUT", f"/bob/session?device={0:064x}") == 409


def test_ctrl_c_leaves_nothing_behind(make, module_path):
    os.killpg(make.pid, signal.SIGINT)
    _leaves_nothing_behind(make, module_path)


def _status(port: int, method: str, path: str, host: str = "localhost") -> int:
    with closing(HTTPConnection("127.0.0.1", port, timeout=PROCESS_SECONDS)) as connection:
        connection.request(method, path, headers={"Host": f"{host}:{port}"})
        return connection.getresponse().status
