"""The sample of two nodes between which blobs have moved, with a refusal and a block that name addresses."""

from pathlib import Path

from tests.harness.until import until
from tests.nemesis.clients.mailbox import MailboxClient
from tests.stored.released_node import ANSWER_SECONDS, ReleasedNode, Route, cluster, key

SENDER = "a" * 64
MAILBOXES = ("b" * 64, "c" * 64)
BLOBS_PER_MAILBOX = 12
BLOB_BYTES = 10_000
# The node keeps nine of these blobs, and moves the older ones away.
SMALL_STORE = {"RELAY_MAX_STORAGE_BYTES": "1048576", "RELAY_FEDERATION_OFFLOAD_THRESHOLD": "0.1"}
BLOBS_KEPT = 9
REFUSER_KEY = 1
REFUSED_ADDRESS = "127.0.0.2"
BLOCKED_ADDRESS = "127.0.0.3"


class Refuser(MailboxClient):
    def refuse(self, blob_id: str) -> None:
        self._write("RefuseSender", blob_id=blob_id)
        assert self._wait_for_type("Acknowledgment", ANSWER_SECONDS)["status"] == "Stored"


def refuse_a_sender_without_a_key(node: ReleasedNode) -> None:
    with Refuser(Route(node), key=key(REFUSER_KEY)) as owner, MailboxClient(Route(node, REFUSED_ADDRESS)) as pest:
        # The refusal covers this `sender_id` at that address, and the clients of the Rust tests give the same one.
        pest.name = "S"
        assert pest.store(owner.name, "spam", ANSWER_SECONDS) == "Stored"
        assert owner.read_until_it_has(["spam"], ANSWER_SECONDS)
        owner.refuse(owner.blobs[0][0])


def count_blobs(node: ReleasedNode) -> int:
    return int(node.metric("relay_blobs_stored"))


def overfill(full: ReleasedNode, roomy: ReleasedNode) -> None:
    with MailboxClient(Route(full), SENDER) as sender:
        for number in range(BLOBS_PER_MAILBOX):
            for mailbox in MAILBOXES:
                assert sender.store(mailbox, str(number), ANSWER_SECONDS, BLOB_BYTES) == "Stored"

    def have_moved() -> bool:
        kept, moved = count_blobs(full), full.metric("waystation_offload_blobs_rebalanced_total")
        is_each_stored_once = moved == count_blobs(roomy) == BLOBS_PER_MAILBOX * len(MAILBOXES) - kept
        return 0 < kept <= BLOBS_KEPT and is_each_stored_once and full.metric("waystation_offload_notes") == 0

    until("the oldest blobs have moved", have_moved, 120)


def write(binary: Path) -> tuple[dict[str, bytes], object]:
    nodes = full, roomy = ReleasedNode(binary, "full", **SMALL_STORE), ReleasedNode(binary, "roomy")
    with cluster(nodes):
        refuse_a_sender_without_a_key(full)
        full.run(f"admin block {BLOCKED_ADDRESS}")
        overfill(full, roomy)
        blobs = {node.name: count_blobs(node) for node in nodes}
    expected = {
        "sender": SENDER,
        "mailboxes": MAILBOXES,
        "blobs_per_mailbox": BLOBS_PER_MAILBOX,
        "blob_bytes": BLOB_BYTES,
        "blobs_of_nodes": blobs,
        "refuser_key": REFUSER_KEY,
        "refused_address": REFUSED_ADDRESS,
        "blocked_address": BLOCKED_ADDRESS,
    }
    return {f"{node.name}.tar.gz": node.pack() for node in nodes}, expected
