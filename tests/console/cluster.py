"""The nodes of the region eu, a single node in the region us, and a console at the first node."""

import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.harness import loopback
from tests.harness.node import Node
from tests.harness.ports import free_ports
from tests.harness.process import Process
from tests.harness.regions import HIGH_LIMITS
from tests.harness.until import until

MARKUP = "<img src=x onerror=alert(1)><b>bold</b>"
# Free text that one cluster tells another. Ids and regions have a few characters only.
REMOTE_URL = f"wss://us.example/#{MARKUP}"

COMMON = {"RELAY_FEDERATION_ENABLED": "true", "RELAY_STORAGE_BACKEND": "memory"}


class Cluster:
    """Processes that end with `running`, and have their files in `folder`."""

    def __init__(self, binary: Path, folder: Path, size: int, running: ExitStack) -> None:
        self.nodes = [Node(f"eu-{number}", "eu", folder) for number in range(1, size + 1)]
        self.remote = Node("us-1", "us", folder)
        self.processes: dict[Node, Process] = {}
        self.console_address = f"127.0.0.1:{free_ports(1)[0]}"
        self._binary = binary
        self._folder = folder
        self._running = running
        self._secret = secrets.token_hex(32)

    def membership(self) -> dict[str, str]:
        """The settings with which a node joins those that have started."""
        seeds = ",".join(seed.addresses["GOSSIP"] for seed in self.nodes[:2] if seed in self.processes)
        return {"RELAY_CLUSTER_SECRET": self._secret, "RELAY_CLUSTER_SEEDS": seeds}

    def settings(self, node: Node) -> dict[str, str]:
        """The settings of a node besides its addresses and limits."""
        own = {"RELAY_PUBLIC_URL": REMOTE_URL} if node is self.remote else self.membership()
        called = self.nodes[0] if node is self.remote else self.remote
        return COMMON | own | {"RELAY_FEDERATION_PEERS": f"http://{called.addresses['FEDERATION']}"}

    def start(self, node: Node) -> None:
        """Starts a node, also one that was killed, and waits until it has joined its cluster."""
        process = self._running.enter_context(node.start(self._binary, HIGH_LIMITS | self.settings(node)))
        self.processes[node] = process
        log = self._folder / f"{node.name}.log"
        # A node that is sick from its start may never be ready.
        until(f"{node.name} serves", lambda: process.check_runs() or "Press Ctrl+C" in log.read_text())

    def start_console(self, *options: str) -> Process:
        """Starts the console, and waits until it serves its page."""
        addresses = ["--addr", self.nodes[0].addresses["ADMIN"], "--listen", self.console_address]
        console = self.run("console", *addresses, *options)
        until("the console serves", lambda: console.check_runs() or loopback.get(self.console_address, "/"))
        return console

    def run(self, *arguments: str) -> Process:
        """Starts another command of the binary."""
        log = self._folder / f"{arguments[0]}-{secrets.token_hex(2)}.log"
        return self._running.enter_context(Process(arguments[0], [self._binary, *arguments], log, {}))


@contextmanager
def running_cluster(binary: Path, folder: Path, size: int) -> Iterator[Cluster]:
    """Runs all nodes until the `with` block ends."""
    with ExitStack() as running:
        cluster = Cluster(binary, folder, size, running)
        for node in [cluster.remote, *cluster.nodes]:
            cluster.start(node)
        yield cluster
