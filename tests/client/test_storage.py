"""The library's store in Chromium's IndexedDB."""

from tests.client.user import User
from tests.harness.node import Node
from tests.harness.until import until

# More than ten, so that keys which sort as text would show.
TEXTS = tuple(f"message {number}" for number in range(12))
HELD_VISIT = """(urls) => {
    const released = new Promise((resolve) => { window.release = resolve; });
    const onMessage = (message) => { visited.push(message.text()); return released; };
    const store = library.indexedDbStore("alice");
    window.visited = [];
    window.visit = library.fetchWaiting({ urls, identity: identityOf("alice"), store, onMessage });
}"""


def test_the_outbox_outlives_a_reload(scene):
    node = Node("late", "eu", scene.folder)
    page = scene.open_tab()
    User(page, "alice", [node], is_persistent=True).put_into_outbox("bob", *TEXTS)

    page.reload()
    scene.start(node)
    User(page, "alice", [node], is_persistent=True).send("bob", "after the reload")
    User(page, "bob", [node]).has_received(*TEXTS, "after the reload")

    page.reload()
    alice = User(page, "alice", [node], is_persistent=True)
    alice.reaches(status="connected")
    assert alice.read("restored") == 0, "messages that the relay had stored were still in the outbox"


def test_an_open_tab_sends_what_a_closed_one_has_left(scene):
    [node] = scene.start_nodes(1)
    staying, closing = scene.open_tab(), scene.open_tab()
    User(staying, "alice", [node], is_persistent=True).reaches(status="connected")
    User(closing, "alice", [Node("down", "eu", scene.folder)], is_persistent=True).put_into_outbox("bob", *TEXTS)
    closing.close()
    User(staying, "bob", [node]).has_received(*TEXTS)


def test_an_outbox_that_two_tabs_share_arrives_once(scene):
    node = Node("late", "eu", scene.folder)
    first = User(scene.open_tab(), "alice", [node], is_persistent=True)
    first.put_into_outbox("bob", *TEXTS)
    second = User(scene.open_tab(), "alice", [node], is_persistent=True)
    until("the second tab has the same outbox", lambda: second.read("restored") == len(TEXTS))

    scene.start(node)
    bob = User(scene.open_tab(), "bob", [node])
    first.send("bob", "from the first tab")
    second.send("bob", "from the second tab")
    bob.has_received(*TEXTS, "from the first tab", "from the second tab")


def test_only_one_of_two_tabs_handles_a_message(scene):
    [node] = scene.start_nodes(1)
    pages = [scene.open_tab(), scene.open_tab()]
    tabs = [User(page, "alice", [node], is_persistent=True) for page in pages]
    for tab in tabs:
        tab.reaches(status="connected")

    User(pages[0], "bob", [node]).send("alice", *TEXTS)
    until("all messages are acknowledged", lambda: node.metric("waystation_mailbox_acknowledged_total") == len(TEXTS))
    for tab in tabs:
        tab.close()
    handled = [message["text"] for tab in tabs for message in tab.read("received")]
    assert node.metric("waystation_mailbox_delivered_total") > len(TEXTS), "no message reached both tabs"
    assert sorted(handled) == sorted(TEXTS)


def test_two_tabs_share_a_backlog_of_several_runs_and_senders(scene):
    scene.settings["RELAY_RATE_LIMIT"] = "100000"
    [node] = scene.start_nodes(1)
    pages = [scene.open_tab(), scene.open_tab()]
    texts = {name: [f"{name} {number:03}" for number in range(100)] for name in ("bob", "carol", "dave")}
    for name, own in texts.items():
        User(pages[0], name, [node], is_persistent=True).send("alice", *own)

    tabs = [User(page, "alice", [node], is_persistent=True) for page in pages]
    for tab in tabs:
        assert tab.read("client.caughtUp()") == {"complete": True}
    handled = [[message["text"] for message in tab.read("received")] for tab in tabs]
    assert all(each == sorted(each) for each in handled), "a tab has changed the order"
    assert sorted(handled[0] + handled[1]) == [text for own in texts.values() for text in own]


def test_a_visit_and_an_open_page_handle_each_message_once(scene):
    [node] = scene.start_nodes(1)
    page, other = scene.open_tab(), scene.open_tab()
    User(page, "bob", [node]).send("alice", *TEXTS)

    # The visit stays in its first handler until the page has been sent the same messages.
    other.evaluate(HELD_VISIT, node.url)
    until("the visit has begun", lambda: other.evaluate("visited.length"))
    alice = User(page, "alice", [node], is_persistent=True)
    until("both have all messages", lambda: node.metric("waystation_mailbox_delivered_total") >= 2 * len(TEXTS))
    result = other.evaluate("() => { release(); return visit; }")

    alice.read("client.caughtUp()")
    visited = other.evaluate("visited")
    handled = visited + [message["text"] for message in alice.read("received")]
    assert sorted(handled) == sorted(TEXTS)
    assert result == {"received": len(visited), "complete": True}
