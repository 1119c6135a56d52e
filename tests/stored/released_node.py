"""Nodes of a release that write samples. They keep their files in the working directory, under relative paths."""

import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from tests.harness import loopback
from tests.harness.node import Node
from tests.harness.process import STOP_SECONDS, Process
from tests.harness.until import until

CENTURY = 36_500 * 86_400
# How long a client waits for an answer.
ANSWER_SECONDS = 15
# Hashes of addresses depend on it, so the tests that open a sample have the same.
CLUSTER_SECRET = "the secret of the samples"
# RocksDB writes the host's name into its files.
ANONYMOUS = ("unshare", "--map-root-user", "--uts", "sh", "-c", 'hostname released && exec "$@"', "sh")


def key(seed: int) -> SimpleNamespace:
    private = Ed25519PrivateKey.from_private_bytes(bytes([seed]) * 32)
    return SimpleNamespace(public=private.public_key().public_bytes_raw(), sign=private.sign)


@dataclass
class Route:
    """The way from a client at the loopback address `source` to a node."""

    node: Node
    source: str = "127.0.0.1"

    def connect(self, seconds: float) -> socket.socket:
        host, port = self.node.addresses["LISTEN"].split(":")
        return socket.create_connection((host, int(port)), seconds, (self.source, 0))


class ReleasedNode(Node):
    """A node of the release, and the release's commands."""

    def __init__(self, binary: Path, name: str, **settings: str) -> None:
        self.folder = Path(Path(tempfile.mkdtemp(dir=".")).name)
        super().__init__(name, "default", self.folder)
        self._binary = binary
        self._settings = settings | {
            "RELAY_CLUSTER_ID": "released",
            "RELAY_DATA_DIR": str(self.folder / "data"),
            "RELAY_BLOB_TTL_SECS": str(CENTURY),
        }

    @contextmanager
    def serving(self, **settings: str) -> Iterator[Process]:
        with self.start(self._binary, self._settings | settings, ANONYMOUS) as process:
            self.wait_until_ready(process)
            yield process

    def check_ready(self) -> None:
        """Asks the client port, because the metrics port of 0.1.0 does not answer this."""
        loopback.get(self.addresses["LISTEN"], "/ready")

    def run(self, line: str, data: bytes = b"") -> bytes:
        environment = {"WAYSTATION_URL": self.url, "RELAY_ADMIN_ADDR": self.addresses["ADMIN"]}
        return subprocess.check_output([self._binary, *line.split()], input=data, env=environment)

    def pack(self) -> bytes:
        """Returns an archive of the data directory, without RocksDB's own log, which has absolute paths."""
        tar = ["tar", "--create", "--exclude=LOG*", "--numeric-owner", "--directory", str(self.folder), "data"]
        return subprocess.check_output(tar)


@contextmanager
def cluster(nodes: Sequence[ReleasedNode]) -> Iterator[None]:
    """Runs the nodes as one cluster, and stops them all at once, so that none hands its data to the others."""
    with ExitStack() as stack:
        joining = {"RELAY_CLUSTER_SECRET": CLUSTER_SECRET, "RELAY_CLUSTER_SEEDS": nodes[0].addresses["GOSSIP"]}
        processes = [stack.enter_context(node.serving(**joining)) for node in nodes]
        until("all are linked", lambda: all(node.metric("waystation_links_up") == len(nodes) - 1 for node in nodes))
        yield
        for process in processes:
            process.signal(signal.SIGTERM)
        for process in processes:
            process.finish(STOP_SECONDS)
