"""A node on a machine of its own. Its data directory and its log outlive its processes."""

import http.client
import shutil
import socket
import subprocess

from testbed.system import ENVIRONMENT, run

CLIENT_PORT = 8080
GOSSIP_PORT = 7401
UNLIMITED = "10000000"
SETTINGS = {
    "RELAY_LISTEN_ADDR": f"0.0.0.0:{CLIENT_PORT}",
    "RELAY_GRPC_ADDR": "0.0.0.0:7400",
    "RELAY_GOSSIP_ADDR": f"0.0.0.0:{GOSSIP_PORT}",
    "RELAY_ADMIN_ADDR": "127.0.0.1:9091",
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


class Node:
    """A node of the cluster named `cluster`, with its files in `folder`. Clients connect to `address`."""

    def __init__(self, machine, cluster, binary, folder, settings, database=None):
        self.name, self.ip = machine.name, machine.ip
        self.address = (machine.ip, CLIENT_PORT)
        self.cluster, self.database = cluster, database
        self.binary = binary
        self.log = folder / f"{self.name}.log"
        self.process = None
        self._inside = machine.inside
        self._data, self._backup = folder / self.name, folder / f"{self.name}-backup"
        own = {"RELAY_NODE_ID": self.name, "RELAY_ADVERTISE_HOST": self.ip, "RELAY_DATA_DIR": str(self._data)}
        self.settings = SETTINGS | own | (database.settings if database else {}) | settings

    def __repr__(self):
        return self.name

    def start(self, seeds):
        addresses = ",".join(f"{seed.ip}:{GOSSIP_PORT}" for seed in seeds)
        environment = ENVIRONMENT | self.settings | {"RELAY_CLUSTER_SEEDS": addresses}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*self._inside, self.binary], env=environment, stdout=log, stderr=log)

    def connect(self, seconds):
        return socket.create_connection(self.address, seconds)

    def runs(self):
        return self.process is not None and self.process.poll() is None

    def signal(self, number):
        self.process.send_signal(number)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def stop(self, seconds):
        """Lets the node drain, kills it if that takes too long, and returns its exit code."""
        self.process.terminate()
        try:
            self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            self.kill()
        return self.process.returncode

    def wipe(self):
        shutil.rmtree(self._data)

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

    def output(self):
        return self.log.read_text(errors="replace") if self.log.exists() else ""

    def is_ready(self):
        return self._get("/ready") is not None

    def metrics(self):
        """The value of each series; none if the node does not answer."""
        lines = (self._get("/metrics") or "").splitlines()
        series = (line.rpartition(" ") for line in lines if line and not line.startswith("#"))
        return {name: float(value) for name, _, value in series}

    def admin(self, *arguments):
        """Runs `waystation admin` on the node's machine, and returns its exit code and its output."""
        command = [*self._inside, self.binary, "admin", *arguments]
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        done = subprocess.run(command, env=ENVIRONMENT, timeout=90, check=False, **output)
        return done.returncode, done.stdout.strip()

    def _get(self, path):
        """The body of a successful response, or None."""
        connection = http.client.HTTPConnection(*self.address, timeout=3)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.read().decode() if response.status == 200 else None
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()
