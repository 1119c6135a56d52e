"""A page cannot send WebSocket pings, so these rest on the library's own heartbeat, with its default options."""

import os
import signal
import time

from tests.client.user import User
from tests.harness.until import until

NOTICE_SECONDS = 45
# A client that says nothing after its handshake. It leaves the code with which it is closed in `closedWith`.
SILENT_CLIENT = """(url) => {
    const payload = { type: "Handshake", client_id: "ab".repeat(32) };
    const json = JSON.stringify({ version: 1, message_id: "m1", timestamp: 0, payload });
    const socket = new WebSocket(url);
    window.closedWith = null;
    socket.onopen = () => socket.send(new Blob([Uint8Array.of(0, 0, 0, json.length), json]));
    socket.onclose = ({ code }) => { window.closedWith = code; };
}"""


def test_a_page_keeps_its_connection_through_idle_timeouts(scene, pytestconfig):
    idle_seconds = pytestconfig.getoption("idle_seconds")
    scene.settings["RELAY_IDLE_TIMEOUT_MS"] = str(idle_seconds * 1000)
    [node] = scene.start_nodes(1)
    page = scene.open_tab()
    alice = User(page, "alice", [node])
    alice.reaches(status="connected")

    # The silent clients are the clock, and show that the timeout is in effect.
    for _ in range(2):
        page.evaluate(SILENT_CLIENT, node.url)
        seconds = 2 * idle_seconds + 30
        code = until("the node closes a silent client", lambda: page.evaluate("closedWith"), seconds)
        assert code == 1000, f"the silent client was closed with {code}"

    User(page, "bob", [node]).send("alice", "still there?")
    alice.has_received("still there?")
    opened = node.metric("waystation_mailbox_sessions_opened_total")
    assert opened == 4, f"four clients opened {opened:g} sessions: {alice.read('states')}"


def test_a_page_notices_a_frozen_node_and_moves_to_another(scene):
    nodes = scene.start_nodes(2)
    page = scene.open_tab()
    alice = User(page, "alice", nodes)
    frozen = scene.node_at(alice.reaches(status="connected")["url"])
    [other] = [node for node in nodes if node is not frozen]

    # A page that is receiving checks its node quickly, although it has nothing to send.
    User(page, "carol", [other]).send("alice", "the last sign of life")
    alice.has_received("the last sign of life")
    os.kill(scene.processes[frozen].pid, signal.SIGSTOP)
    began = time.monotonic()
    alice.reaches(NOTICE_SECONDS, status="connected", url=other.url)
    print(f"the page was at another node {time.monotonic() - began:.1f} s after its own froze")

    User(page, "bob", [other]).send("alice", "welcome")
    alice.has_received("the last sign of life", "welcome")
