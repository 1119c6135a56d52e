"""Web Push from end to end, in Firefox, because its push service can be replaced by one on loopback."""

import base64
import json
import time
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from tests.client.firefox import Firefox, running_firefox
from tests.client.push_service import PushService
from tests.client.website import SOURCES, bundle, serving
from tests.harness.node import Node
from tests.harness.until import until

TEXT = "Meet me at the café ☕"
HEADERS_OF_HTTP = {"host", "accept", "user-agent", "content-length", "content-type"}
HEADERS_OF_PUSH = {"authorization", "content-encoding", "ttl", "urgency"}
# This subscription has a key that is not the relay's, as one of the application's former server would.
SUBSCRIBE_ELSEWHERE = """async () => {
    const { publicKey } = await crypto.subtle.generateKey({ name: "ECDSA", namedCurve: "P-256" }, true, ["sign"]);
    const applicationServerKey = await crypto.subtle.exportKey("raw", publicKey);
    const { pushManager } = await navigator.serviceWorker.ready;
    await pushManager.subscribe({ userVisibleOnly: true, applicationServerKey });
}"""
LOG_IN = """async (account) => {
    await saveNote("account", account);
    await navigator.serviceWorker.register("worker.js");
    window.user = new User(account.name, account.urls, true, [account.token]);
}"""
SUBSCRIBE = """async () => {
    const registration = await navigator.serviceWorker.ready;
    return user.client.subscribeToPush(registration).then(() => "subscribed", (error) => error.reason);
}"""
SEAL = """(text) => {
    const [alice, bob] = [identityOf("alice"), identityOf("bob")];
    return [alice.id, bob.id, [...library.seal(alice, bob.id, text).body]];
}"""


def test_a_blob_at_another_node_wakes_the_worker_of_a_closed_page_in_firefox(scene):
    service = PushService(scene)
    scene.require_tokens()
    bobs_node, alices_node = scene.start_nodes(2)
    page = scene.running.enter_context(serving(_build_site(scene.folder))) + "/page.html"
    firefox = scene.running.enter_context(running_firefox(scene.folder, service.url))
    account = {"name": "bob", "urls": [bobs_node.url], "token": scene.token("bob")}
    service.wait_for("hello")

    with firefox.tab(page):
        firefox.evaluate(LOG_IN, account)
        _subscribe(firefox, "denied", expected="push_denied")
        firefox.answer_for_notifications("granted")
        firefox.evaluate(SUBSCRIBE_ELSEWHERE)
        _subscribe(firefox, "granted", expected="subscribed")
        alice, bob, blob = firefox.evaluate(SEAL, TEXT)
    firefox.stop_workers()

    sent_at = time.time()
    _post(alices_node, scene.token("alice"), bob, bytes(blob))
    _check_push(service.wait_for("push"), hidden=[alice, bob, "alice", TEXT])
    # The node that holds a blob counts its acknowledgment.
    until("the worker acknowledges the blob", lambda: alices_node.metric("waystation_mailbox_acknowledged_total") == 1)

    with firefox.tab(page):
        woken = until("the worker is done", lambda: firefox.evaluate("() => readNote('woken')"))
        assert woken.pop("startedAt") >= sent_at * 1000, "the worker was running before the push"
        assert woken == {
            "push": '{"type":"MailWaiting"}',
            "pages": 0,
            "messages": [{"from": alice, "text": TEXT}],
            "result": {"received": 1, "complete": True},
        }, woken

        firefox.evaluate(LOG_IN, account)
        _subscribe(firefox, "granted", expected="subscribed")
        assert len(service.events("register")) == 2, "a subscription with the right key was replaced"
        firefox.evaluate("() => user.client.unsubscribeFromPush()")
        until("Firefox has given up both subscriptions", lambda: len(service.events("unregister")) == 2)


def _build_site(folder: Path) -> Path:
    """A worker has no import map, so the scripts are bundled."""
    site = folder / "site"
    for script in ("page.js", "worker.js"):
        bundle(script, site, "iife")
    (site / "page.html").write_text((SOURCES / "page.html").read_text())
    return site


def _subscribe(firefox: Firefox, permission: str, expected: str) -> None:
    firefox.answer_for_notifications(permission)
    outcome = firefox.evaluate(SUBSCRIBE)
    assert outcome == expected, f"with the permission {permission}, subscribing ended with {outcome}"


def _post(node: Node, token: str, recipient: str, blob: bytes) -> None:
    connection = HTTPConnection(node.addresses["LISTEN"], timeout=30)
    with closing(connection):
        connection.request("POST", f"/v1/mailboxes/{recipient}", blob, {"Authorization": f"Bearer {token}"})
        response = connection.getresponse()
        assert response.status == HTTPStatus.CREATED, response.read()


def _check_push(push: dict[str, Any], hidden: list[str]) -> None:
    """Checks all that the push service sees. The worker's note has the decrypted body."""
    assert "fault" not in push, f"the push service has refused the push: {push}"
    assert push["claims"].keys() == {"aud", "exp", "sub"}, push["claims"]
    assert push["headers"].keys() - HEADERS_OF_HTTP == HEADERS_OF_PUSH, push["headers"]
    seen = json.dumps(push, ensure_ascii=False).encode() + base64.urlsafe_b64decode(push["body"] + "==")
    assert not [secret for secret in hidden if secret.encode() in seen], push
