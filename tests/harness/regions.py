"""Two regions that federate: a cluster of two nodes with PostgreSQL, and a single node with RocksDB."""

import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.harness.certificates import Authority
from tests.harness.node import Node
from tests.harness.process import Process
from tests.harness.until import until

# Enough for `waystation bench`, which a relay with its default limits refuses.
HIGH_LIMITS = {
    "RELAY_VAULT_RATE_LIMIT": "10000000",
    "RELAY_RATE_LIMIT": "10000000",
    "RELAY_CONNECTION_RATE_LIMIT": "100000000",
    "RELAY_ADDRESS_RATE_LIMIT": "100000000",
}
# So low that each is reached, and the panels of refusals have something to show.
LOW_LIMITS = {
    "RELAY_VAULT_RATE_LIMIT": "60",
    "RELAY_RATE_LIMIT": "100",
    "RELAY_MAX_BLOBS_PER_USER": "20",
    "RELAY_ADDRESS_MAX_CONNECTIONS": "50",
}


class Regions:
    """The nodes of both regions, with their files in `folder`."""

    def __init__(self, folder: Path) -> None:
        self.eu = [Node("eu-1", "eu", folder), Node("eu-2", "eu", folder)]
        self.us = Node("us-1", "us", folder)
        self.processes: dict[Node, Process] = {}

    @property
    def nodes(self) -> list[Node]:
        return [*self.eu, self.us]

    def are_linked(self) -> bool:
        """Whether all nodes take clients, and are linked to the rest of their cluster and to the other region."""
        for node, process in self.processes.items():
            process.check_runs()
            node.check_ready()
        links = [node.metric("waystation_links_up") for node in self.nodes]
        return links == [1, 1, 0] and all(node.metric("waystation_federation_up") == 1 for node in self.nodes)


@contextmanager
def running_regions(binary: Path, folder: Path, database_url: str) -> Iterator[Regions]:
    """Runs both regions, with their files in `folder`, until the `with` block ends."""
    regions = Regions(folder)
    authority = Authority(folder)
    cluster = {"RELAY_CLUSTER_SECRET": secrets.token_hex(32), "RELAY_CLUSTER_SEEDS": regions.eu[0].addresses["GOSSIP"]}
    cluster |= {"RELAY_STORAGE_BACKEND": "postgres", "RELAY_POSTGRES_URL": database_url}
    with ExitStack() as running:

        def start(node: Node, peer: Node, settings: dict[str, str]) -> None:
            process = node.start(binary, HIGH_LIMITS | federation(authority, node, peer) | settings)
            regions.processes[node] = running.enter_context(process)

        for node in regions.eu:
            start(node, regions.us, cluster)
        start(regions.us, regions.eu[0], LOW_LIMITS)
        until("all nodes are ready and linked to one another", regions.are_linked)
        yield regions


def federation(authority: Authority, node: Node, peer: Node) -> dict[str, str]:
    """The settings with which `node` federates with `peer`."""
    certificate, key = authority.issue(node.name, f"URI:urn:waystation:relay:{node.name}")
    return {
        "RELAY_FEDERATION_ENABLED": "true",
        "RELAY_FEDERATION_RELAY_ID": node.name,
        "RELAY_FEDERATION_PEERS": f"https://{peer.addresses['FEDERATION']}",
        "RELAY_FEDERATION_TLS_CA": str(authority.certificate),
        "RELAY_FEDERATION_TLS_CERT": str(certificate),
        "RELAY_FEDERATION_TLS_KEY": str(key),
    }
