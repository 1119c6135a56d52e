"""A cluster with the chart's pod names and without libp2p and TURN, and ways to make it sick."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.console.cluster import Cluster
from tests.harness.database import Database, running_database
from tests.harness.node import Node
from tests.harness.ports import free_ports

# More than any disk has.
RESERVE = str(1 << 50)


class SickCluster(Cluster):
    """Three nodes share a database, each under a role of its own. A fourth keeps its blobs on its disk."""

    def __init__(self, binary: Path, folder: Path, running: ExitStack, database: Database) -> None:
        super().__init__(binary, folder, 0, running)
        self.nodes = [Node(f"relay-waystation-{number}", "eu", folder) for number in range(4)]
        self.database = database
        self.database.execute("CREATE ROLE node0 LOGIN SUPERUSER; CREATE ROLE node1 LOGIN SUPERUSER")
        self.database.execute("CREATE ROLE node2 LOGIN SUPERUSER")
        self._tls_port, self._closed_port = free_ports(2)

    def settings(self, node: Node) -> dict[str, str]:
        """The fourth node finds its disk full, and no authority at the address at which it orders its certificate."""
        settings = self.membership() | {"RELAY_SERVICES": "vault,mailbox"}
        if (number := self.nodes.index(node)) < 3:
            url = self.database.url.replace("relay@", f"node{number}@")
            return settings | {"RELAY_STORAGE_BACKEND": "postgres", "RELAY_POSTGRES_URL": url}
        return settings | {
            "RELAY_DISK_RESERVE_BYTES": RESERVE,
            "RELAY_TLS_DOMAINS": "relay.example",
            "RELAY_TLS_LISTEN_ADDR": f"127.0.0.1:{self._tls_port}",
            "RELAY_ACME_DIRECTORY": f"https://127.0.0.1:{self._closed_port}/directory",
        }

    def shut_out(self, node: Node) -> None:
        """Has the database refuse this node alone."""
        role = f"node{self.nodes.index(node)}"
        self.database.execute(f"ALTER ROLE {role} NOLOGIN")
        self.database.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{role}'")


@contextmanager
def running_sick_cluster(binary: Path, folder: Path) -> Iterator[SickCluster]:
    """Runs the database and its three nodes, still in good health, until the `with` block ends."""
    with running_database() as database, ExitStack() as running:
        cluster = SickCluster(binary, folder, running, database)
        for node in cluster.nodes[:3]:
            cluster.start(node)
        yield cluster
