"""One Waystation, as operators run it: the binary, in a process of its own, on free ports."""

import base64
import hmac
import re
import time
from collections.abc import Sequence
from pathlib import Path

from tests.harness import loopback
from tests.harness.ports import free_ports
from tests.harness.process import Process
from tests.harness.until import until

PORTS = ("LISTEN", "METRICS", "ADMIN", "GRPC", "GOSSIP", "FEDERATION")
TURN_SECRET = "0123456789abcdef"


def turn_credentials(user: str, seconds: int) -> tuple[str, str]:
    """Returns a user name and a password that the TURN servers of all nodes accept for so long."""
    username = f"{int(time.time()) + seconds}:{user}"
    return username, base64.b64encode(hmac.digest(TURN_SECRET.encode(), username.encode(), "sha1")).decode()


class Node:
    """A node whose addresses are known before it starts, so that others can be told. It listens at `host`."""

    def __init__(self, name: str, region: str, folder: Path, host: str = "127.0.0.1") -> None:
        self.name = name
        self.region = region
        self.host = host
        self._data = folder / name
        self._log = folder / f"{name}.log"
        self._earlier_logs: list[Path] = []
        *ports, self._p2p_port, self.turn_port = free_ports(len(PORTS) + 2)
        self.addresses = {kind: f"{host}:{port}" for kind, port in zip(PORTS, ports, strict=True)}

    @property
    def url(self) -> str:
        """Where clients connect."""
        return f"ws://{self.addresses['LISTEN']}"

    @property
    def relay_address(self) -> str:
        """Where libp2p peers connect, as the node prints it once it serves."""
        lines = self._log.read_text().splitlines()
        return next(line.removeprefix("relay address: ") for line in lines if line.startswith("relay address: "))

    def start(self, binary: Path, settings: dict[str, str], prefix: Sequence[str | Path] = ()) -> Process:
        """Starts the node, under a command such as `nsenter` if `prefix` has one. `settings` extend its environment."""
        environment = {f"RELAY_{kind}_ADDR": address for kind, address in self.addresses.items()}
        environment |= {
            "RELAY_NODE_ID": self.name,
            "RELAY_REGION": self.region,
            "RELAY_DATA_DIR": str(self._data),
            "RELAY_P2P_LISTEN": f"/ip4/{self.host}/tcp/{self._p2p_port}",
            "RELAY_DRAIN_TIMEOUT_SECS": "0",
            "RELAY_TURN_UDP_PORT": str(self.turn_port),
            "RELAY_TURN_TCP_PORT": str(self.turn_port),
            "RELAY_TURN_LISTEN_IPS": self.host,
            "RELAY_TURN_PUBLIC_IP": self.host,
            "RELAY_TURN_ALLOWED_PEERS": "127.0.0.0/8",
            "RELAY_TURN_SECRET": TURN_SECRET,
        }
        if self._log.exists():
            self._earlier_logs.append(self._log.rename(self._log.with_suffix(f".{len(self._earlier_logs) + 1}.log")))
        return Process(self.name, [*prefix, binary, "serve"], self._log, environment | settings)

    def output(self) -> str:
        """All that the node has logged since its first start."""
        return "".join(log.read_text(errors="replace") for log in [*self._earlier_logs, self._log] if log.exists())

    def wait_until_ready(self, process: Process, seconds: float = 30) -> None:
        """Waits until the node takes clients, and raises an error with its log if `process` ends first."""

        def is_ready() -> bool:
            process.check_runs()
            self.check_ready()
            return True

        until(f"{self.name} is ready", is_ready, seconds)

    def check_ready(self) -> None:
        """Raises an `OSError` unless the node takes clients."""
        self._get("/ready")

    def metrics(self) -> str:
        """The metrics, as Prometheus reads them."""
        return self._get("/metrics")

    def metric(self, name: str) -> float:
        """The sum of all series of that name; 0 if there is none."""
        samples = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", self.metrics(), re.MULTILINE)
        return sum(float(sample) for sample in samples)

    def _get(self, path: str) -> str:
        return loopback.get(self.addresses["METRICS"], path).decode()
