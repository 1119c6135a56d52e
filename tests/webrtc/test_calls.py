"""Calls of aioice and Chromium through two nodes, which all tests share. The last test kills one of them."""

import base64
import hashlib
import json
import secrets
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.client.website import serving
from tests.console.browser import tab
from tests.harness.node import Node, turn_credentials
from tests.harness.process import Process
from tests.harness.until import until
from tests.webrtc.agents import talk

DOMAIN = "relay.test"
HOSTS = ["192.0.2.1", "192.0.2.2"]
TLS_PORT = 443


@pytest.fixture(scope="module")
def certificate(authority):
    return authority.issue("nodes", f"DNS:*.{DOMAIN}")


@pytest.fixture(scope="module")
def cluster(binary, module_path, certificate):
    """Both nodes, each with its process."""
    assert "clients" in dict(socket.if_nameindex()).values(), "these tests need the network that `make webrtc` makes"
    nodes = [Node(f"node-{number}", "eu", module_path, host) for number, host in enumerate(HOSTS)]
    settings = {
        "RELAY_ADMIN_ADDR": "127.0.0.1:0",
        "RELAY_CLUSTER_SECRET": secrets.token_hex(32),
        "RELAY_CLUSTER_SEEDS": nodes[0].addresses["GOSSIP"],
        "RELAY_P2P_ENABLED": "false",
        "RELAY_STORAGE_BACKEND": "memory",
        "RELAY_TLS_CERT": str(certificate[0]),
        "RELAY_TLS_KEY": str(certificate[1]),
        # No private network is open to clients, so they reach one another only by way of the nodes.
        "RELAY_TURN_ALLOWED_PEERS": "",
    }
    with ExitStack() as running:
        cluster = {}
        for node in nodes:
            # WebRTC clients do not use addresses of the loopback interface for themselves, so the nodes have those.
            subprocess.run(["ip", "address", "add", f"{node.host}/32", "dev", "lo"], check=True)
            own = {"RELAY_TLS_LISTEN_ADDR": f"{node.host}:{TLS_PORT}", "RELAY_TURN_LINK_ADDR": f"{node.host}:7403"}
            cluster[node] = running.enter_context(node.start(binary, settings | own))
        for node, process in cluster.items():
            node.wait_until_ready(process)
        until("the nodes are linked", lambda: all(node.metric("waystation_links_up") == 1 for node in nodes))
        yield cluster


@pytest.mark.parametrize("transport", ["udp", "tcp"])
async def test_two_agents_of_aioice_reach_each_other(cluster, transport):
    print(await talk(list(cluster), transport))


def test_their_data_has_taken_the_link_between_the_nodes(cluster):
    for node in cluster:
        assert node.metric('waystation_turn_link_datagrams_total{direction="to_node"}') > 0


def test_chromium_sends_a_blob_and_opens_a_data_channel_at_the_tls_ports(cluster, certificate):
    key = subprocess.check_output(["openssl", "pkey", "-in", certificate[1], "-pubout", "-outform", "der"])
    result = _open_page(
        cluster,
        # WebRTC looks names up with a dot at the end, and would wait for a name server that does not exist.
        "--host-resolver-rules=" + ",".join(f"MAP {node.name}.{DOMAIN}* {node.host}" for node in cluster),
        f"--ignore-certificate-errors-spki-list={base64.b64encode(hashlib.sha256(key).digest()).decode()}",
        uris=[f"turns:{node.name}.{DOMAIN}:{TLS_PORT}?transport=tcp" for node in cluster],
        mailboxes=[f"wss://{node.name}.{DOMAIN}:{TLS_PORT}/" for node in cluster],
    )
    assert result == {"ciphertext": [1, 2, 3], "relays": HOSTS}


def test_a_call_in_chromium_outlives_one_of_the_nodes(cluster):
    result = _open_page(cluster, uris=[f"turn:{node.host}:{node.turn_port}" for node in cluster])
    first, second = HOSTS
    assert result["relays"] == [[first, second], [first, first]]
    connected, noticed, restarted = (result[name] / 1000 for name in ("connectMs", "noticeMs", "restartMs"))
    print(
        f"connected in {connected:.2f} s; a node died, which was noticed after {noticed:.1f} s, "
        f"and the channel worked again {restarted:.2f} s later"
    )


def _open_page(cluster: dict[Node, Process], *flags: str, **settings: object) -> dict:
    """Returns the result of call.html, which has its own deadline."""
    settings["username"], settings["credential"] = turn_credentials("webrtc", 600)
    _, second = cluster.values()
    with serving(Path(__file__).parent) as site, tab(*flags) as page:
        page.expose_function("killSecondNode", second.kill)
        page.goto(f"{site}/call.html#{quote(json.dumps(settings))}")
        result = page.evaluate("result")
    assert "error" not in result, result["error"]
    return result
