"""The Python example against a node of its own, whose limits it soon reaches."""

import subprocess
import sys
from pathlib import Path

from node import Node
from until import until

# The node's bucket holds this many messages, and gains one in two seconds.
RATE = 30
TIMEOUT_SECONDS = 60
SEND_UNTIL_REFUSED = """
import sys
from nacl.signing import SigningKey
from websockets.sync.client import connect
from protocol import shake_hands, store

with connect(sys.argv[1]) as socket:
    shake_hands(socket, SigningKey.generate())
    while True:
        store(socket, "ab" * 32, b"blob")
"""


def fill_a_mailbox(work: Path) -> None:
    node, room = Node("limited", "eu", work), RATE + 1
    limits = {"RELAY_RATE_LIMIT": str(RATE), "RELAY_MAX_BLOBS_PER_USER": str(room), "RELAY_MAX_SENDER_SHARE": "1.0"}
    with node.start(work / "bin/waystation", limits):
        until("the node is ready", lambda: node.check_ready() is None)
        command, folder = [sys.executable, "-c", SEND_UNTIL_REFUSED, node.url], work / "examples/mailbox"
        done = subprocess.run(
            command, cwd=folder, env={}, check=False, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
        )
        assert "Refused: mailbox_full" in done.stderr, done.stderr
        assert node.metric("waystation_mailbox_limited_total") > 0, "the client never reached the rate"
        assert node.metric("waystation_mailbox_stored_total") == room
