"""Three nodes with TLS on free ports of loopback. The first one never restarts, because a restart hides a leak."""

import itertools
import secrets
import signal
import socket
import ssl
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.harness.certificates import Authority
from tests.harness.node import Node
from tests.harness.ports import free_ports
from tests.harness.process import Process
from tests.harness.until import until
from tests.soak.samples import NODES

START_SECONDS = STOP_SECONDS = 60
UNLIMITED = "10000000"
SETTINGS = {
    # Everything that is bounded must be full by the end of the warm-up, or it would look like a leak.
    "RELAY_MAX_STORAGE_BYTES": "64MiB",
    "RELAY_BLOB_TTL_SECS": "120",
    "RELAY_DEDUP_MEMORY_SECS": "120",
    "RELAY_CLEANUP_INTERVAL": "20",
    "RELAY_IDLE_TIMEOUT_MS": "60000",
    "RELAY_ROCKSDB_CACHE_BYTES": str(1 << 20),
    "RELAY_ROCKSDB_WRITE_BUFFER_BYTES": str(1 << 20),
    # A drain waits for circuits and allocations, and those of vanished clients outlast it.
    "RELAY_DRAIN_TIMEOUT_SECS": "2",
    # All clients have one address, and no limit may be the reason for a refusal.
    **{f"RELAY_{kind}RATE_LIMIT": UNLIMITED for kind in ("", "ADDRESS_", "VAULT_", "RECOVERY_", "TURN_ADDRESS_")},
}


class TlsNode(Node):
    """A node whose clients use its TLS port. Its files lie beside the authority's, and outlive a restart."""

    process: Process

    def __init__(self, name: str, authority: Authority, binary: Path, settings: dict[str, str]) -> None:
        super().__init__(name, "default", authority.certificate.parent)
        self.data = self._data
        self.trust = ssl.create_default_context(cafile=authority.certificate)
        self.tls_port = free_ports(1)[0]
        self.addresses["TLS_LISTEN"] = f"127.0.0.1:{self.tls_port}"
        # A restart holds the lock, so whoever else holds it may expect the process to run.
        self.lock = threading.Lock()
        self.is_serving = False
        self.restarts = 0
        certificate, key = authority.issue(name, "IP:127.0.0.1")
        self._binary = binary
        self._settings = {"RELAY_TLS_CERT": str(certificate), "RELAY_TLS_KEY": str(key)} | settings

    @property
    def secure_relay_address(self) -> str:
        """The address of the TLS port for libp2p peers."""
        peer_id = self.relay_address.rpartition("/")[2]
        return f"/ip4/127.0.0.1/tcp/{self.tls_port}/tls/ws/p2p/{peer_id}"

    def connect(self, seconds: float) -> ssl.SSLSocket:
        with socket.create_connection(("127.0.0.1", self.tls_port), seconds) as plain:
            return self.trust.wrap_socket(plain, server_hostname="127.0.0.1")

    def launch(self, prefix: Sequence[str] = ()) -> None:
        """Starts the node, and kills it again unless it becomes ready."""
        self.process = self.start(self._binary, self._settings, prefix)
        try:
            self.wait_until_ready(self.process, START_SECONDS)
        except BaseException:
            self.kill()
            raise
        self.is_serving = True

    def kill(self) -> None:
        self.process.kill()

    def drain(self) -> None:
        """Raises an error unless the node exits in time and with success."""
        self.process.signal(signal.SIGTERM)
        self.process.finish(STOP_SECONDS)

    @contextmanager
    def restarting(self) -> Iterator[None]:
        """Starts the node again after the `with` block has ended its process."""
        with self.lock:
            self.process.check_runs()
            self.is_serving = False
            yield
            self.restarts += 1
            self.launch()


@contextmanager
def running_nodes(binary: Path, folder: Path, settings: dict[str, str]) -> Iterator[list[TlsNode]]:
    """Runs the cluster, with its files in `folder`, until the `with` block ends."""
    authority = Authority(folder)
    # With a secret, the links between nodes are mutual TLS.
    tls = {"RELAY_CLUSTER_SECRET": secrets.token_hex(32)}
    nodes: list[TlsNode] = []
    with ExitStack() as running:
        for name in NODES:
            seeds = {"RELAY_CLUSTER_SEEDS": nodes[0].addresses["GOSSIP"]} if nodes else {}
            node = TlsNode(name, authority, binary, SETTINGS | tls | seeds | settings)
            node.launch()
            running.callback(node.kill)
            nodes.append(node)
        until("all nodes are linked", lambda: all(node.metric("waystation_links_up") == 2 for node in nodes))
        yield nodes


def restart_in_turn(nodes: list[TlsNode], seconds: float, stop: threading.Event) -> None:
    """Restarts the second and the third node in turn, each by a drain and by a kill, with this pause before each."""
    _, second, third = nodes
    turns = [(second, second.drain), (third, third.kill), (second, second.kill), (third, third.drain)]
    for node, end in itertools.cycle(turns):
        if stop.wait(seconds):
            return
        with node.restarting():
            end()
