"""Mailboxes over stock js-libp2p in Chromium, at two nodes of one region and a node of another."""

import secrets
import subprocess

from playwright.sync_api import Page

from tests.client.scene import Scene
from tests.client.user import TIMEOUT_SECONDS
from tests.client.website import bundle
from tests.harness.certificates import Authority
from tests.harness.node import Node
from tests.harness.regions import federation
from tests.harness.until import until

# This takes two chunks, and more than a stream's first window.
LONG_TEXT = "0123456789" * 60_000
REFUSAL = "(person, address) => person.visit({ address, sends: [] }).catch((error) => error.reason)"
ADMIT = """async ([url, token]) => {
    return (await fetch(url, { method: "POST", headers: { Authorization: `Bearer ${token}` } })).status;
}"""


class Person:
    """A person of peers.js."""

    def __init__(self, page: Page, token: str | None = None) -> None:
        self.handle = page.evaluate_handle("async () => (await import('/peers.js')).newPerson()")
        self.id: str = self.handle.evaluate("(person) => person.id")
        self._token = token

    def visit(self, node: Node, *sends: list[str]) -> list[list[str]]:
        plan = {"address": node.relay_address, "token": self._token, "sends": list(sends)}
        return list(self.handle.evaluate("(person, plan) => person.visit(plan)", plan))


def test_libp2p_peers_and_the_shell_write_to_offline_peers_across_nodes_and_regions(scene):
    nodes, page = _start_regions(scene), _open_page(scene)
    _exchange(scene, nodes, page, {})


def test_libp2p_peers_do_so_with_tokens_and_a_stranger_is_refused(scene):
    scene.require_tokens()
    scene.settings["RELAY_AUTH_SERVICES"] = "mailbox,p2p"
    nodes, page = _start_regions(scene), _open_page(scene)
    _exchange(scene, nodes, page, {name: scene.token(name) for name in ("alice", "bob", "shell")})

    alice, stranger = Person(page, scene.token("alice")), Person(page)
    alice.visit(nodes[0], [stranger.id, "Welcome"])
    refusal = stranger.handle.evaluate(REFUSAL, nodes[1].relay_address)
    assert refusal == "token_missing"
    url = f"http://{nodes[0].addresses['LISTEN']}/v1/peers/{stranger.id}"
    assert page.evaluate(ADMIT, [url, scene.token("carol")]) == 200
    assert stranger.visit(nodes[1]) == [[alice.id, "Welcome"]]


def _exchange(scene: Scene, nodes: list[Node], page: Page, tokens: dict[str, str]) -> None:
    here, *others = nodes

    def shell(command: str, key: str, *arguments: str, text: str = "") -> str:
        line = [str(scene.binary), command, "--url", here.url, "--key", key, *arguments]
        settings = {"WAYSTATION_TOKEN": tokens["shell"]} if tokens else {}
        return subprocess.check_output(line, input=text, env=settings, text=True, timeout=TIMEOUT_SECONDS)

    for there in others:
        alice, bob = Person(page, tokens.get("alice")), Person(page, tokens.get("bob"))
        key = str(scene.folder / f"shell-for-{there.name}.key")
        alice.visit(here, [bob.id, "Hello, Bob"], [bob.id, LONG_TEXT])
        shell("send", key, bob.id, text="Hello from the shell")

        *from_alice, (sender, text) = bob.visit(there)
        assert from_alice == [[alice.id, "Hello, Bob"], [alice.id, LONG_TEXT]], str(from_alice)[:500]
        assert text == "Hello from the shell", text[:500]

        bob.visit(there, [alice.id, "Hello, Alice"], [sender, "Hello, shell"])
        assert alice.visit(here) == [[bob.id, "Hello, Alice"]]
        assert shell("receive", key) == "Hello, shell"


def _start_regions(scene: Scene) -> list[Node]:
    scene.settings |= {"RELAY_SERVICES": "mailbox,p2p", "RELAY_P2P_LISTEN": "/ip4/127.0.0.1/tcp/0/ws"}
    nodes = one, two, abroad = [Node(name, name[:2], scene.folder) for name in ("eu-1", "eu-2", "us-1")]
    authority = Authority(scene.folder)
    scene.start(abroad, federation(authority, abroad, one) | {"RELAY_CLUSTER_SECRET": secrets.token_hex(32)})
    for node in (one, two):
        scene.start(node, federation(authority, node, abroad))
    until("the nodes are linked", lambda: all(node.metric("waystation_links_up") == 1 for node in (one, two)))
    until("the regions are linked", lambda: all(node.metric("waystation_federation_up") == 1 for node in nodes))
    return nodes


def _open_page(scene: Scene) -> Page:
    script = bundle("peers.js", scene.folder)
    page = scene.open_tab()
    page.route("**/peers.js", lambda route: route.fulfill(path=script))
    return page
