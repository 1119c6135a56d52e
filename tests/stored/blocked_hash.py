"""The sample of a lone node that has blocked a sender by the hash that `admin senders` shows for its address."""

import json
from pathlib import Path

from tests.nemesis.clients.mailbox import MailboxClient
from tests.stored.released_node import ANSWER_SECONDS, ReleasedNode, Route

BLOCKED_ADDRESS = "127.0.0.2"


def write(binary: Path) -> tuple[dict[str, bytes], object]:
    node = ReleasedNode(binary, "released-node")
    with node.serving():
        with MailboxClient(Route(node, BLOCKED_ADDRESS)) as pest:
            assert pest.store("b" * 64, "spam", ANSWER_SECONDS) == "Stored"
        shown = json.loads(node.run("admin senders --json"))["hash"]
        node.run(f"admin block {shown}")
    return {"blocking.tar.gz": node.pack()}, {"blocked_address": BLOCKED_ADDRESS, "hash": shown}
