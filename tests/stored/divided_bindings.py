"""The sample of three nodes that each have only some of the key bindings, as releases up to 0.2.0 kept them."""

from itertools import cycle
from pathlib import Path

from tests.nemesis.clients.dcp import ACCEPTED, Vault
from tests.nemesis.clients.mailbox import MailboxClient
from tests.stored.released_node import ANSWER_SECONDS, ReleasedNode, Route, cluster, key

NODES = ("first", "second", "third")
# A store gets about seven in nine bindings, so with this many names each store almost certainly lacks some.
KEYS = range(10, 22)


def bind_names(node: ReleasedNode, seed: int) -> None:
    """Binds a vault and a mailbox to the key, and leaves a blob in the mailbox."""
    with Vault(Route(node), f"vault_{seed}", key(seed)) as vault:
        assert vault.answer == ACCEPTED
    with MailboxClient(Route(node), key=key(seed)) as owner:
        assert owner.is_greeted
    with MailboxClient(Route(node)) as sender:
        assert sender.store(owner.name, "for the owner", ANSWER_SECONDS) == "Stored"


def write(binary: Path) -> tuple[dict[str, bytes], object]:
    nodes = [ReleasedNode(binary, name) for name in NODES]
    with cluster(nodes):
        for node, seed in zip(cycle(nodes), KEYS):
            bind_names(node, seed)
    return {f"{node.name}.tar.gz": node.pack() for node in nodes}, {"keys": list(KEYS)}
