"""Two nodes of one cluster, each with an address of its own."""

import base64
import hashlib
import hmac
import re
import secrets
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import loopback
from node import TURN_SECRET
from process import Process
from until import until

DOMAIN = "relay.test"
TLS_PORT = 443
TURN_PORT = 3478


class Node:
    """A running node at this address, with the default ports."""

    def __init__(self, ip: str, process: Process) -> None:
        self.ip = ip
        self.name = f"node-{ip.replace('.', '-')}.{DOMAIN}"
        self.process = process

    def is_linked(self) -> bool:
        """Whether the node takes clients, and is linked to the other one."""
        self.process.check_runs()
        loopback.get(f"{self.ip}:8080", "/ready")
        return self.metric("waystation_links_up") == 1

    def metric(self, name: str) -> float:
        """The value of a metric; its labels belong to the name."""
        metrics = loopback.get(f"{self.ip}:8080", "/metrics").decode()
        values = re.findall(rf"^{re.escape(name)} (\S+)$", metrics, re.MULTILINE)
        return float(values[0]) if values else 0


@contextmanager
def running_cluster(binary: Path, folder: Path, ips: list[str]) -> Iterator[list[Node]]:
    """Runs a node at each address, with its files in `folder`, until the `with` block ends.

    No private network is open to clients, so they reach one another only by way of the nodes.
    """
    _certify(folder)
    cluster = {
        "RELAY_CLUSTER_SECRET": secrets.token_hex(32),
        "RELAY_CLUSTER_SEEDS": f"{ips[0]}:7401",
        "RELAY_DRAIN_TIMEOUT_SECS": "0",
        "RELAY_P2P_ENABLED": "false",
        "RELAY_STORAGE_BACKEND": "memory",
        "RELAY_TLS_CERT": str(folder / "cert.pem"),
        "RELAY_TLS_KEY": str(folder / "key.pem"),
        "RELAY_TURN_SECRET": TURN_SECRET,
    }
    with ExitStack() as running:
        nodes = []
        for ip in ips:
            own = {
                "RELAY_NODE_ID": f"node-{ip}",
                "RELAY_DATA_DIR": str(folder / ip),
                "RELAY_LISTEN_ADDR": f"{ip}:8080",
                "RELAY_TLS_LISTEN_ADDR": f"{ip}:{TLS_PORT}",
                "RELAY_GRPC_ADDR": f"{ip}:7400",
                "RELAY_GOSSIP_ADDR": f"{ip}:7401",
                "RELAY_ADMIN_ADDR": "127.0.0.1:0",
                "RELAY_TURN_LINK_ADDR": f"{ip}:7403",
                "RELAY_TURN_LISTEN_IPS": ip,
                "RELAY_TURN_PUBLIC_IP": ip,
            }
            process = Process(f"the node at {ip}", [binary, "serve"], folder / f"{ip}.log", cluster | own)
            nodes.append(Node(ip, running.enter_context(process)))
        until("both nodes are ready and linked", lambda: all(node.is_linked() for node in nodes))
        yield nodes


def _certify(folder: Path) -> None:
    """Writes a key, and a self-signed certificate for the names of all nodes."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "key.pem"]
    names = ["-subj", f"/CN={DOMAIN}", "-addext", f"subjectAltName=DNS:*.{DOMAIN}"]
    command = ["openssl", "req", "-x509", "-days", "2", *key, *names, "-out", "cert.pem"]
    subprocess.run(command, cwd=folder, check=True, capture_output=True)


def key_digest(folder: Path) -> str:
    """The digest of the nodes' public key, by which Chromium is told to trust it."""
    command = ["openssl", "pkey", "-in", "key.pem", "-pubout", "-outform", "der"]
    key = subprocess.run(command, cwd=folder, check=True, capture_output=True).stdout
    return base64.b64encode(hashlib.sha256(key).digest()).decode()


def credentials(user: str = "webrtc", seconds: int = 600) -> tuple[str, str]:
    """User name and password for the TURN servers of the cluster."""
    username = f"{int(time.time()) + seconds}:{user}"
    digest = hmac.digest(TURN_SECRET.encode(), username.encode(), "sha1")
    return username, base64.b64encode(digest).decode()
