"""A node on a machine of its own. Its data directory and its log outlive its processes."""

import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPException

from tests.harness import node
from tests.harness.process import Process
from tests.nemesis.testbed.system import ENVIRONMENT, run

CLIENT_PORT = 8080
GOSSIP_PORT = 7401
UNLIMITED = "10000000"
SETTINGS = {
    "RELAY_LISTEN_ADDR": f"0.0.0.0:{CLIENT_PORT}",
    "RELAY_GRPC_ADDR": "0.0.0.0:7400",
    "RELAY_GOSSIP_ADDR": f"0.0.0.0:{GOSSIP_PORT}",
    "RELAY_ADMIN_ADDR": "127.0.0.1:9091",
    # These keep their defaults, so the client port has the metrics, and a drain takes its time.
    "RELAY_METRICS_ADDR": "",
    "RELAY_DRAIN_TIMEOUT_SECS": "",
    "RELAY_P2P_ENABLED": "false",
    "RELAY_TURN_ENABLED": "false",
    # All clients have one address, and no limit may be the reason for a refusal.
    "RELAY_RATE_LIMIT": UNLIMITED,
    "RELAY_ADDRESS_RATE_LIMIT": UNLIMITED,
    "RELAY_CONNECTION_RATE_LIMIT": UNLIMITED,
    "RELAY_VAULT_RATE_LIMIT": UNLIMITED,
    "RELAY_RECOVERY_RATE_LIMIT": UNLIMITED,
    "RELAY_MAX_BLOBS_PER_USER": "0",
    "RELAY_MAX_SENDER_SHARE": "1.0",
}


class Node(node.Node):
    """A node of the cluster named `cluster`, with its files in `folder`. Clients connect to `url`."""

    process: Process

    def __init__(self, machine, cluster, binary, folder, settings, database=None):
        super().__init__(machine.name, "default", folder, machine.ip)
        self.ip, self._inside = machine.ip, machine.inside
        self.addresses = dict.fromkeys(("LISTEN", "METRICS"), f"{self.ip}:{CLIENT_PORT}")
        self.cluster, self.database, self.binary = cluster, database, binary
        self._backup = folder / f"{self.name}-backup"
        own = {"RELAY_ADVERTISE_HOST": self.ip} | (database.settings if database else {})
        self.settings = ENVIRONMENT | SETTINGS | own | settings

    def __repr__(self):
        return self.name

    def launch(self, seeds):
        addresses = ",".join(f"{seed.ip}:{GOSSIP_PORT}" for seed in seeds)
        self.process = self.start(self.binary, self.settings | {"RELAY_CLUSTER_SEEDS": addresses}, self._inside)

    def connect(self, seconds):
        return socket.create_connection((self.ip, CLIENT_PORT), seconds)

    def runs(self):
        return hasattr(self, "process") and self.process.exit_code is None

    def kill(self):
        if self.runs():
            self.process.kill()

    def wipe(self):
        shutil.rmtree(self._data)

    @contextmanager
    def without_volume(self) -> Iterator[None]:
        """The node has an empty data directory until the `with` block ends, which deletes that directory."""
        volume = self._data.rename(self._data.with_suffix(".volume"))
        yield
        self.wipe()
        volume.rename(self._data)

    def back_up(self) -> None:
        code, text = self.admin("backup", "old")
        if code:
            raise RuntimeError(f"{self} made no backup: {text}")
        shutil.copytree(self._data / "backups" / "old", self._backup)

    def restore(self) -> None:
        """A node that joined after the backup has none, and returns empty."""
        if self._backup.exists():
            run(self.binary, "restore", self._backup, "--data-dir", self._data)
        else:
            self.wipe()

    def is_ready(self):
        with suppress(OSError, HTTPException):
            self.check_ready()
            return True
        return False

    def series(self):
        """The value of each series; none if the node does not answer."""
        with suppress(OSError, HTTPException):
            rows = (line.rpartition(" ") for line in self.metrics().splitlines() if line and not line.startswith("#"))
            return {name: float(value) for name, _, value in rows}
        return {}

    def admin(self, *arguments):
        """Runs `waystation admin` on the node's machine, and returns its exit code and its output."""
        command = [*self._inside, self.binary, "admin", *arguments]
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        done = subprocess.run(command, env=ENVIRONMENT, timeout=90, check=False, **output)
        return done.returncode, done.stdout.strip()
