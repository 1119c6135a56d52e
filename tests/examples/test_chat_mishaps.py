"""The chat in Chromium, with reloads, bad lines and wrong clocks. Each test goes on where the last one has ended."""

import os
import re
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Page, WebSocketRoute, expect

from tests.console.browser import tab
from tests.examples.conversation import PICK_PHOTO, TIMEOUT_SECONDS, write
from tests.harness.process import Process
from tests.harness.until import until

pytestmark = pytest.mark.page(name="examples/README.md")

PORT = 8300
URL = f"http://localhost:{PORT}"
# Playwright's offline mode leaves open WebSockets alone.
KEEP_SOCKETS = """window.sockets = [];
window.WebSocket = class extends WebSocket {
    constructor(url) { super(window.isOffline ? `ws://${location.host}/` : url); sockets.push(this); }
}"""
WORDS = """(bubbles) => bubbles.map((bubble) => {
    return bubble.matches(".photo") ? "photo" : [...bubble.childNodes].find((node) => node instanceof Text).data;
})"""

# These stand in for a photo that takes long to shrink, and for a disk that takes long to save.
NEVER_SHRINK = "() => { window.createImageBitmap = () => new Promise(() => {}); }"
SHRINK_ON_DEMAND = """() => {
    const [decode, { promise, resolve }] = [createImageBitmap, Promise.withResolvers()];
    Object.assign(window, { shrink: resolve, createImageBitmap: (file) => promise.then(() => decode(file)) });
}"""
NEVER_SAVE = "() => { IDBObjectStore.prototype.get = () => ({}); }"
SCROLL_UP = "(view) => view.scrollTo(0, -view.scrollHeight)"
TALL = "\n".join(["line"] * 40)


class Chat:
    """What `make chat` starts, and a browser."""

    def __init__(self, clone: Path, environment: dict[str, str], folder: Path, browser: Browser) -> None:
        self._command: list[str | Path] = [clone / "examples/chat/start.sh", "waystation"]
        self._environment = environment | {"CHAT_PORT": str(PORT)}
        self._log = folder / "chat.log"
        self._browser = browser
        self.running = ExitStack()

    def start(self) -> None:
        self.process = self.running.enter_context(Process("the chat", self._command, self._log, self._environment))

        def runs() -> bool:
            self.process.check_runs()
            return "Ctrl+C" in self._log.read_text()

        until("the chat runs", runs, 2 * TIMEOUT_SECONDS)

    def signal(self, node: int, number: signal.Signals) -> None:
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
        name = f"RELAY_NODE_ID=chat-{node}".encode()
        [pid] = [pid for pid in children if name in Path(f"/proc/{pid}/environ").read_bytes()]
        os.kill(int(pid), number)

    def new_device(self, user: str, has_touch: bool = False) -> Page:
        page = self._browser.new_page(viewport={"width": 320, "height": 640}, has_touch=has_touch)
        page.set_default_timeout(TIMEOUT_SECONDS * 1000)
        page.add_init_script(KEEP_SOCKETS)
        page.goto(f"{URL}/{user}")
        expect(page.locator("#state")).to_have_text("connected")
        return page


@pytest.fixture(scope="module")
def chat(clone, environment, module_path):
    with tab() as page:
        expect.set_options(timeout=TIMEOUT_SECONDS * 1000)
        assert page.context.browser
        chat = Chat(clone, environment, module_path, page.context.browser)
        with chat.running:
            chat.start()
            yield chat


@pytest.fixture(scope="module")
def users(chat):
    return [chat.new_device(user) for user in ("alice", "bob", "carol")]


@contextmanager
def _offline(page: Page) -> Iterator[None]:
    page.context.set_offline(True)
    page.evaluate("window.isOffline = true; sockets.forEach((socket) => socket.close())")
    expect(page.locator("#state")).to_have_text("connecting")
    yield
    page.context.set_offline(False)
    page.evaluate("window.isOffline = false")


def _open(page: Page, chat: str) -> None:
    page.locator("#chats button", has_text=chat).click()


def _type(page: Page, text: str) -> None:
    """Unlike `write`, this does not wait for the tick."""
    page.fill("#text", text)
    page.press("#text", "Enter")
    expect(page.locator(".bubble", has_text=text)).to_have_count(1)


def _last(page: Page, count: int) -> list[str]:
    words: list[str] = page.locator(".bubble:visible").evaluate_all(WORDS)
    return words[-count:]


def test_the_start_page_leads_to_each_user(users):
    with users[0].context.browser.new_page() as page:
        page.goto(URL)
        expect(page.get_by_role("link")).to_have_text(["Alice", "Bob", "Carol"])
    assert users[0].url == f"{URL}/alice/"


def test_a_draft_and_the_page_stay_with_their_chat(users):
    alice = users[0]
    alice.fill("#text", "Only for Bob")
    _open(alice, "Everyone")
    expect(alice.locator("#text")).to_have_value("")
    alice.fill("#text", "For all")
    alice.reload()
    expect(alice.locator("h1")).to_have_text("Everyone")
    expect(alice.locator("#text")).to_have_value("For all")
    _open(alice, "Bob")
    expect(alice.locator("#text")).to_have_value("Only for Bob")


def test_a_message_keeps_its_lines_and_its_direction_and_has_a_date(users):
    alice, bob, _ = users
    alice.fill("#text", "one\ntwo")
    alice.press("#text", "Shift+Enter")
    alice.press("#text", "x")
    alice.press("#text", "Enter")
    expect(bob.locator(".received")).to_have_count(1)
    assert bob.locator(".received").inner_text().startswith("one\ntwo\nx")
    expect(bob.locator(".received small")).to_have_text(re.compile(r"^[A-Z][a-z]{2} \d+, \d+:\d\d"))
    _open(alice, "Everyone")
    write(alice, "שלום!")
    expect(bob.locator(".received").last).to_have_css("direction", "rtl")


def test_a_chat_stays_unread_across_a_reload(users):
    bob = users[1]
    expect(bob.locator(".unread")).to_have_text("Everyone")
    bob.reload()
    expect(bob.locator(".unread")).to_have_text("Everyone")
    _open(bob, "Everyone")
    _open(bob, "Alice")
    bob.reload()
    expect(bob.locator(".received:visible")).to_have_count(1)
    expect(bob.locator(".unread")).to_have_count(0)


def test_a_message_gets_its_tick_and_arrives_once_if_the_page_is_reloaded_before_the_relays_answer(chat, users):
    bob, is_deaf = users[1], False

    def relay(socket: WebSocketRoute) -> None:
        socket.connect_to_server().on_message(lambda frame: None if is_deaf else socket.send(frame))

    with chat.new_device("carol") as carol:
        carol.route_web_socket(re.compile(".*"), relay)
        carol.reload()
        expect(carol.locator("#state")).to_have_text("connected")
        _open(carol, "Bob")
        is_deaf = True
        _type(carol, "Unconfirmed")
        until("Bob has it", lambda: carol.title() and bob.get_by_text("Unconfirmed").count(), TIMEOUT_SECONDS)
        is_deaf = False
        carol.reload()
        expect(carol.locator(".sent")).to_contain_text("Unconfirmed")
        for number in range(4):
            _type(carol, f"Hasty {number}")
            carol.reload()
        expect(carol.locator(".sent")).to_have_count(5)
    expect(bob.locator(".received[data-chat=Carol]")).to_have_count(5)


def test_everybody_sees_one_order_though_one_is_offline_and_another_sets_the_clock_back(users):
    alice, bob, carol = users
    for page in users:
        _open(page, "Everyone")
    with _offline(carol):
        _type(carol, "Offline")
        write(alice, "Question")
        expect(bob.get_by_text("Question")).to_be_visible()
        bob.evaluate("() => { const now = Date.now; Date.now = () => now() - 30_000; }")
        bob.fill("#text", "Answer")
        bob.press("#text", "Enter")
    for number, page in enumerate(users):
        page.fill("#text", f"At once {number}")
    for page in users:
        page.press("#text", "Enter")
    for page in users:
        expect(page.locator(".bubble:visible")).to_have_count(7)
    orders = [_last(page, 6) for page in users]
    assert orders[0] == orders[1] == orders[2], orders
    assert [words for words in orders[0] if "At once" not in words] == ["Offline", "Question", "Answer"]
    bob.reload()


def test_a_caption_follows_its_photo_and_both_reach_a_device_that_was_added_meanwhile(chat, users):
    alice, bob, _ = users
    _open(alice, "Bob")
    _open(bob, "Alice")
    with _offline(alice):
        alice.locator("#photo").evaluate(PICK_PHOTO)
        _type(alice, "Caption")
        laptop = chat.new_device("bob")
    expect(alice.locator(".sent").last).to_contain_text("Caption")
    for page in (bob, laptop):
        expect(page.get_by_text("Caption")).to_be_visible()
        assert _last(page, 2) == ["photo", "Caption"]
    laptop.close()


def test_a_message_arrives_while_the_server_is_away_and_gets_its_tick_afterwards(users):
    alice, bob, _ = users
    alice.route("**/users", lambda route: route.abort())
    _type(alice, "Unlisted")
    until("Bob has it", lambda: alice.title() and bob.get_by_text("Unlisted").count(), TIMEOUT_SECONDS)
    expect(alice.locator(".sending")).to_contain_text("Unlisted")
    alice.unroute_all()
    expect(alice.locator(".sent").last).to_contain_text("Unlisted")


def test_the_history_is_shown_while_signing_in_fails_and_the_page_then_connects(users):
    alice = users[0]
    alice.route("**/session?*", lambda route: route.fulfill(status=502, body="The server is away."))
    alice.reload()
    expect(alice.get_by_text("Caption")).to_be_visible()
    _type(alice, "Meanwhile")
    banner = alice.get_by_role("alert")
    expect(banner).to_have_text("The server is away.")
    expect(alice.locator("#chats")).to_be_in_viewport()
    assert until("the banner is shown", banner.bounding_box)["y"] > alice.locator("header").bounding_box()["y"]
    alice.unroute_all()
    expect(alice.locator(".sent").last).to_contain_text("Meanwhile")
    expect(banner).to_be_hidden()


def test_the_banner_does_not_show_the_page_of_a_proxy(users):
    alice = users[0]
    page = "<html><title>502 Bad Gateway</title></html>"
    alice.route("**/session?*", lambda route: route.fulfill(status=502, content_type="text/html", body=page))
    alice.reload()
    expect(alice.get_by_role("alert")).to_have_text("The server cannot be reached (status 502).")
    alice.unroute_all()
    expect(alice.locator("#state")).to_have_text("connected")


def test_a_photo_and_two_texts_outlast_a_reload_while_the_photo_is_shrunk(users):
    alice, bob, _ = users
    alice.evaluate(NEVER_SHRINK)
    alice.locator("#photo").evaluate(PICK_PHOTO)
    _type(alice, "First words")
    _type(alice, "Second words")
    alice.reload()
    expect(bob.get_by_text("Second words")).to_be_visible()
    assert _last(bob, 3) == ["photo", "First words", "Second words"]
    expect(bob.locator(".photo").last.locator("img")).to_have_js_property("naturalWidth", 1600)


def test_a_reload_before_anything_is_saved_sends_the_texts_and_shows_the_photo_as_not_sent(users):
    alice, bob, _ = users
    expect(alice.locator(".sending")).to_have_count(0)
    alice.evaluate(NEVER_SAVE)
    alice.locator("#photo").evaluate(PICK_PHOTO)
    for text in ("Unsaved one", "Unsaved two"):
        alice.fill("#text", text)
        alice.press("#text", "Enter")
    alice.reload()
    expect(bob.get_by_text("Unsaved two")).to_be_visible()
    assert _last(bob, 3) == ["Second words", "Unsaved one", "Unsaved two"]
    expect(alice.locator(".photo.failed")).to_contain_text("Not sent")


def test_a_caption_that_waits_for_its_photo_does_not_return_to_the_field(users):
    alice, bob, _ = users
    alice.evaluate(SHRINK_ON_DEMAND)
    alice.locator("#photo").evaluate(PICK_PHOTO)
    _type(alice, "Patient words")
    _open(alice, "Everyone")
    _open(alice, "Bob")
    expect(alice.locator("#text")).to_have_value("")
    alice.evaluate("shrink()")
    expect(bob.get_by_text("Patient words")).to_be_visible()
    assert _last(bob, 2) == ["photo", "Patient words"]


def test_a_message_that_arrives_below_the_view_has_a_sign_and_stays_unread(users):
    alice, bob, _ = users
    write(alice, f"{TALL} to scroll")
    expect(bob.get_by_text("to scroll")).to_be_in_viewport()
    bob.locator("#conversation").evaluate(SCROLL_UP)
    write(alice, "Far below")
    news = bob.get_by_role("button", name="New messages", exact=True)
    expect(news).to_be_visible()
    expect(bob.get_by_text("Far below")).not_to_be_in_viewport()
    _open(bob, "Everyone")
    expect(bob.locator(".unread", has_text="Alice")).to_have_count(1)
    _open(bob, "Alice")
    expect(bob.get_by_text("Far below")).to_be_in_viewport()
    expect(news).to_be_hidden()


def test_a_message_that_is_inserted_above_the_view_has_a_sign_that_leads_to_it(users):
    alice, bob, carol = users
    for page in users:
        _open(page, "Everyone")
    with _offline(carol):
        _type(carol, "Far above")
        write(alice, f"{TALL} between")
        expect(bob.get_by_text("line between")).to_be_in_viewport()
    news = bob.get_by_role("button", name="New messages", exact=True)
    expect(news).to_be_visible()
    write(alice, "In plain view")
    expect(bob.get_by_text("In plain view")).to_be_in_viewport()
    news.click()
    expect(bob.get_by_text("Far above")).to_be_in_viewport()
    expect(news).to_be_hidden()


def test_a_chat_opens_at_its_first_unread_message_or_at_its_end_wherever_the_last_one_was_scrolled(users):
    alice, bob, _ = users
    _open(alice, "Bob")
    for text in ("First unread", f"{TALL} at last"):
        write(alice, text)
    expect(bob.get_by_text("line at last")).to_be_attached()
    bob.locator("#conversation").evaluate(SCROLL_UP)
    _open(bob, "Alice")
    expect(bob.get_by_text("First unread")).to_be_in_viewport()
    bob.locator("#conversation").evaluate(SCROLL_UP)
    _open(bob, "Everyone")
    expect(bob.get_by_text("In plain view")).to_be_in_viewport()
    _open(bob, "Alice")


def test_on_a_phone_enter_breaks_the_line_and_the_first_line_keeps_its_indentation(chat, users):
    with chat.new_device("carol", has_touch=True) as phone:
        _open(phone, "Bob")
        phone.locator("#text").press_sequentially("  indented\nbelow")
        expect(phone.locator("#text")).to_have_value("  indented\nbelow")
        phone.tap("#send")
        expect(phone.locator(".sent")).to_have_count(1)
    arrived = users[1].locator(".received", has_text="indented")
    expect(arrived).to_be_attached()
    assert arrived.evaluate_all(WORDS) == ["  indented\nbelow"]


def test_the_warning_of_missing_messages_ends_when_they_arrive(chat, users):
    alice, bob, _ = users
    write(alice, "Seen before")
    expect(bob.get_by_text("Seen before")).to_be_visible()
    bob.goto("about:blank")
    write(alice, "Held back")
    node = urlsplit(alice.locator("#state").get_attribute("title")).port - PORT
    warning = bob.locator(".warning", has_text="Some messages of Alice have not arrived")
    chat.signal(node, signal.SIGSTOP)
    try:
        write(alice, "Gone ahead")
        bob.goto(f"{URL}/bob/")
        expect(warning).to_be_visible()
    finally:
        chat.signal(node, signal.SIGCONT)
    expect(bob.get_by_text("Held back")).to_be_visible()
    expect(warning).to_have_count(0)
    assert _last(bob, 3) == ["Seen before", "Held back", "Gone ahead"]


def test_the_chat_fits_a_small_phone(users):
    for page in users:
        assert page.evaluate("[...document.querySelectorAll('main > *')].every((one) => one.scrollWidth <= innerWidth)")


def test_a_restart_with_open_pages_warns_of_no_device(chat, users):
    alice, bob, _ = users
    chat.process.stop(TIMEOUT_SECONDS)
    expect(alice.locator("#state")).to_have_text("connecting")
    chat.start()
    write(alice, "Restarted")
    expect(bob.get_by_text("Restarted")).to_be_visible()
    # A tick needs the server's new list, so Alice has compared that with her own.
    expect(alice.locator(".warning", has_text="was removed")).to_have_count(0)


def test_the_banner_about_a_dead_node_ends(chat, users):
    alice = users[0]
    chat.signal(2, signal.SIGKILL)
    alice.reload()
    expect(alice.locator("#error")).to_contain_text("the backlog is incomplete")
    expect(alice.locator("#error")).to_be_hidden()
