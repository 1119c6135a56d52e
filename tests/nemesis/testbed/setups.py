"""The nodes of a run, in one of the set-ups."""

import secrets
import shutil
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from tests.harness.history import write_history
from tests.nemesis.testbed.clock import skewed_clock
from tests.nemesis.testbed.database import Database
from tests.nemesis.testbed.lines import Lines
from tests.nemesis.testbed.network import Network
from tests.nemesis.testbed.node import Node
from tests.nemesis.testbed.system import comes_true
from tests.nemesis.timing import settle_seconds

FEDERATIONS = ("federation", "federation-postgres", "federation-mixed")
TWO_DATABASES = "two-postgres"
# In these set-ups, the first node runs the last release. Each is otherwise like the set-up that it names.
MIXED = {"mixed": "cluster", "mixed-postgres": "postgres"}
SETUPS = ("cluster", "postgres", TWO_DATABASES, *MIXED, *FEDERATIONS)
# These set-ups have a cluster that uses PostgreSQL, or one that starts with the old release.
DATABASE_CLUSTERS = {"postgres": "main", "mixed-postgres": "main", TWO_DATABASES: "main", "federation-postgres": "us"}
OLD_CLUSTERS = {"federation-mixed": "us"}
FEDERATION_PORT = 7402
# Some faults need a node between two others.
SMALLEST_CLUSTER = 3
# One region of that size is enough, and spares a small machine many nodes. A single node has no seeds to wait for.
SMALLEST_REGIONS = {"eu": SMALLEST_CLUSTER, "us": 2, "ap": 2, "sa": 1, "af": 1}
# A database needs a second node to serve its blobs when the first fails.
NODES_PER_DATABASE = 2


def fewest_nodes(setup: str, regions: int) -> int:
    if setup in FEDERATIONS:
        return sum(list(SMALLEST_REGIONS.values())[:regions])
    return 2 * NODES_PER_DATABASE if setup == TWO_DATABASES else SMALLEST_CLUSTER


@dataclass
class Plan:
    """The description of a testbed. `nodes` counts those of all clusters, and `settings` go to every node."""

    binary: Path
    setup: str = "cluster"
    nodes: int = 5
    skew: int = 0
    old_binary: Path | None = None
    settings: dict = field(default_factory=dict)
    mbit: float = 10
    regions: int = 3
    loss: float = 0
    users: int = 0
    small_stores: bool = False


class Testbed:
    """The network and its nodes. A load needs only `nodes`, `pick` and `must_serve`."""

    def __init__(self, plan, history, folder):
        self.plan, self.history = plan, history
        self.network = Network(folder)
        self.is_federation = plan.setup in FEDERATIONS
        self.clusters = list(SMALLEST_REGIONS)[: plan.regions] if self.is_federation else ["main"]
        self.database_cluster, self.old_cluster = DATABASE_CLUSTERS.get(plan.setup), OLD_CLUSTERS.get(plan.setup)
        # A node that joins a cluster runs this binary.
        self.binaries = {name: plan.old_binary if name == self.old_cluster else plan.binary for name in self.clusters}
        # Faults are given this long to lose their effects.
        self.settle = settle_seconds(self._family())
        # The members change while faults add and remove nodes.
        self.nodes = []
        self.all_nodes_ever = []
        # While only links or one of two databases fail, these nodes must serve their clients as if nothing had happened.
        self.must_serve = []
        # A load with few clients enters the node of each here, so that the faults do not miss them.
        self.in_use = {}
        # A load may set this, to have its clients at a node from the moment it starts.
        self.on_start: Callable[[Node], None] = lambda _: None
        self.databases: list[Database] = []
        self.lines = self.old_node = self.skewed_node = None
        self._folder = folder
        self._settings = {cluster: {"RELAY_CLUSTER_SECRET": secrets.token_hex(32)} for cluster in self.clusters}

    def members(self, cluster):
        return [node for node in self.nodes if node.cluster == cluster]

    def users(self, database: Database) -> list[Node]:
        return [node for node in self.nodes if node.database is database]

    def pick(self, rng, cluster=None):
        """Any node that runs, as a load balancer would choose it."""
        nodes = self.members(cluster) if cluster else self.nodes[:]
        return rng.choice([node for node in nodes if node.runs()] or nodes)

    def pick_abroad(self, rng: Random, node: Node) -> Node:
        """Any node of another region than this node's."""
        return self.pick(rng, rng.choice([cluster for cluster in self.clusters if cluster != node.cluster]))

    def can_spare(self, node: Node) -> bool:
        if node.database and len(self.users(node.database)) <= NODES_PER_DATABASE:
            return False
        return len(self.members(node.cluster)) > SMALLEST_REGIONS.get(node.cluster, SMALLEST_CLUSTER)

    def victims(self, rng, cluster=None):
        """The nodes in the order in which a fault takes them: at random, but those in use first."""
        nodes = self.members(cluster) if cluster else self.nodes[:]
        in_use = list(self.in_use.values())
        return sorted(rng.sample(nodes, len(nodes)), key=lambda node: node not in in_use)

    @contextmanager
    def out_of_reach(self, these, those=None):
        """Records that a fault keeps some nodes from others, or from all, until the `with` block ends."""
        since = self.history.now()
        yield
        sides = [[node.name for node in side] for side in (these, those or self.nodes)]
        self.history.note("out-of-reach", since=since, sides=sides)

    def add_node(self, cluster):
        """Adds a member, which is not started yet. Of several databases, it gets the one with the fewest nodes."""
        machine = self.network.add_machine(f"n{len(self.all_nodes_ever) + 1}")
        if self.lines:
            self.lines.connect(machine, cluster)
        databases = self.databases if cluster == self.database_cluster else []
        database = min(databases, key=lambda database: len(self.users(database)), default=None)
        settings = dict(self._settings[cluster])
        if self.plan.small_stores:
            # Stores of different sizes fill at different speeds, so that one is always clearly emptier than another.
            mib = 4 ** databases.index(database) if database else 2 ** ((len(self.all_nodes_ever) + 1) % 5)
            settings |= {"RELAY_MAX_STORAGE_BYTES": f"{mib}MiB", "RELAY_FEDERATION_OFFLOAD_THRESHOLD": "0.005"}
        settings |= self.plan.settings
        node = Node(machine, cluster, self.binaries[cluster], self._folder, settings, database)
        self.history.note("node", node=node.name, cluster=cluster, database=database and database.name,
                          moves_blobs=self.plan.small_stores)
        self.all_nodes_ever.append(node)
        self.nodes.append(node)
        self._publish_addresses()
        return node

    def remove_node(self, node):
        self.nodes.remove(node)
        self._publish_addresses()
        node.wipe()

    def start(self, node):
        self.history.note("started", node=node.name)
        node.launch(seeds=self.members(node.cluster))
        self.on_start(node)

    def becomes_whole(self, seconds):
        """Waits until every node is ready, settled, and linked to all that it should be."""
        return comes_true(lambda: all(self._is_whole(node) for node in self.nodes), seconds)

    def describe_views(self):
        return str({node: self._view(node) for node in self.nodes})

    def _family(self) -> str:
        return "federation" if self.is_federation else str(MIXED.get(self.plan.setup, self.plan.setup))

    def _view(self, node):
        metrics = node.series()
        return {
            "live": metrics.get('waystation_cluster_members{state="live"}'),
            "links": metrics.get("waystation_links_up"),
            "unsettled": metrics.get("waystation_cluster_unsettled_nodes", 0),
            "federated": sum(up for name, up in metrics.items() if name.startswith("waystation_federation_up{")),
        }

    def _is_whole(self, node):
        size = len(self.members(node.cluster))
        whole = {"live": size, "links": size - 1, "unsettled": 0, "federated": len(self.clusters) - 1}
        return self._view(node) == whole and node.is_ready()

    def _publish_addresses(self):
        addresses = {f"{cluster}.test": [node.ip for node in self.members(cluster)] for cluster in self.clusters}
        self.network.set_host_names(addresses)

    def _start_databases(self, cleanup: ExitStack) -> None:
        for name in ("db1", "db2") if self.plan.setup == TWO_DATABASES else ("db",):
            folder = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="waystation-database-"))
            database = Database(self.network.add_machine(name), Path(folder))
            cleanup.callback(database.stop)
            database.start()
            cleanup.callback(shutil.copy, database.log, self._folder / f"{name}.log")
            self.databases.append(database)

    def _federate(self, cleanup: ExitStack) -> None:
        self.lines = Lines(self.network, self.plan.mbit, self.plan.loss)
        cleanup.callback(self.lines.close)
        secret = secrets.token_hex(32)
        for cluster in self.clusters:
            peers = [f"https://{other}.test:{FEDERATION_PORT}" for other in self.clusters if other != cluster]
            self._settings[cluster] |= {
                "RELAY_REGION": cluster,
                "RELAY_FEDERATION_ENABLED": "true",
                "RELAY_FEDERATION_SECRET": secret,
                "RELAY_FEDERATION_ADDR": f"0.0.0.0:{FEDERATION_PORT}",
                "RELAY_FEDERATION_PEERS": ",".join(peers),
            }

    def _add_first_nodes(self):
        sizes = {cluster: SMALLEST_REGIONS.get(cluster, 0) for cluster in self.clusters}
        while sum(sizes.values()) < self.plan.nodes:
            sizes[min(sizes, key=sizes.get)] += 1
        for cluster, size in sizes.items():
            for _ in range(size):
                self.add_node(cluster)
        if self.plan.setup in MIXED:
            self.old_node = self.nodes[0]
            self.old_node.binary = self.plan.old_binary
        if self.plan.skew:
            self.skewed_node = self.nodes[-1]
            self.skewed_node.settings |= skewed_clock(self.plan.skew, self._folder)

    def _write_history(self) -> None:
        def stores(cluster: str) -> dict[str, object]:
            first = {node.database or node: node for node in reversed(self.members(cluster))}.values()
            return {node.name: node.database.url if node.database else self._folder / node.name for node in first}

        write_history(self.plan.users, map(stores, self.clusters), push_service="https://push.test")

    def _kill_all(self):
        for node in self.all_nodes_ever:
            node.kill()

    def set_up(self, cleanup):
        """Starts everything, and leaves it to the exit stack `cleanup` to end it."""
        if self.database_cluster:
            self._start_databases(cleanup)
        if self.is_federation:
            self._federate(cleanup)
        cleanup.callback(self._kill_all)
        self._add_first_nodes()
        if self.plan.users:
            self._write_history()
        stores = {"database_cluster": self.database_cluster, "small_stores": self.plan.small_stores}
        self.history.note("setup", setup=self._family(), skew=self.plan.skew, **stores)
        for node in self.nodes:
            self.start(node)
        if not self.becomes_whole(60):
            raise RuntimeError(f"the nodes did not meet: {self.describe_views()}\n{self.nodes[-1].output()[-2000:]}")


@contextmanager
def running_testbed(plan, history, keep=None):
    """Runs the nodes until the `with` block ends. The folder `keep` then gets their logs and the history."""
    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="waystation-nemesis-")))
        if keep:
            cleanup.callback(_save, history, folder, keep)
        testbed = Testbed(plan, history, folder)
        testbed.set_up(cleanup)
        yield testbed


def _save(history, folder, keep):
    keep.mkdir(parents=True, exist_ok=True)
    history.save(keep / "history.jsonl")
    for log in folder.glob("*.log"):
        shutil.copy(log, keep)
