"""Clients of all kinds, within the cluster and between the regions."""

from contextlib import ExitStack
from pathlib import Path

from tests.harness.node import TURN_SECRET, Node
from tests.harness.process import Process
from tests.harness.regions import Regions

SECONDS = "4"
TIMEOUT_SECONDS = 60
PEERS = Path(__file__).with_name("peers.js")


def run_load(binary: Path, folder: Path, regions: Regions) -> None:
    """Has vaults answer agents, and recipients get blobs, within and between the regions, all at one time. Then a node
    gives the blobs that nobody fetched to the other region."""
    (first, second), remote = regions.eu, regions.us
    vaults = ["vault", "--in-flight", "4", "--agent-url"]
    blobs = ["mailbox", "--clients", "4", "--url"]
    loads = [
        [*vaults, first.url, "--vault-url", second.url],
        [*vaults, second.url, "--vault-url", remote.url],
        [*blobs, first.url, "--deliver", "--recipient-url", second.url],
        [*blobs, first.url, "--deliver", "--recipient-url", remote.url],
        [*blobs, second.url],
        [*blobs, remote.url, "--mailboxes", "1"],
    ]
    # Some of the load is meant to be refused, and a run fails if the limits are reached during its warm-up.
    _run(folder, [[binary, "bench", *load, "--seconds", SECONDS] for load in loads], codes=(0, 1))
    _run(folder, [[binary, "admin", "--addr", second.addresses["ADMIN"], "offload", "--down-to", "0"]])


def run_peers(folder: Path, regions: Regions) -> None:
    """Has libp2p peers find and dial one another through each relay, with the js-libp2p of tests/interop."""
    _run(folder, [["node", PEERS, *(relay.relay_address for relay in regions.nodes)]])


def run_calls(turnutils: Path, folder: Path, nodes: list[Node]) -> None:
    """Has coturn's clients call one another through the TURN server of each node."""
    client: list[str | Path] = [turnutils / "turnutils_uclient", "-y", "-u", "caller", "-W", TURN_SECRET, "-m", "2", "-n", "50"]
    _run(folder, [[*client, "-p", str(node.turn_port), "127.0.0.1"] for node in nodes])


def _run(folder: Path, commands: list[list[str | Path]], codes: tuple[int, ...] = (0,)) -> None:
    """Runs all commands at one time, until each is done."""
    with ExitStack() as running:
        clients = [
            running.enter_context(Process(" ".join(map(str, command)), command, folder / f"client-{number}.log"))
            for number, command in enumerate(commands)
        ]
        for client in clients:
            client.finish(TIMEOUT_SECONDS, codes)
