"""The Python example against a node of its own, whose limits it soon reaches."""

import subprocess

import pytest

pytestmark = pytest.mark.page(name="examples/README.md")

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


def test_the_python_client_waits_as_long_as_it_is_told_and_gives_the_reason_of_a_refusal(clone, start_node):
    room = RATE + 1
    node = start_node(RELAY_RATE_LIMIT=str(RATE), RELAY_MAX_BLOBS_PER_USER=str(room), RELAY_MAX_SENDER_SHARE="1.0")
    command = [clone / "examples/.venv/bin/python", "-c", SEND_UNTIL_REFUSED, node.url]
    folder = clone / "examples/mailbox"
    done = subprocess.run(command, cwd=folder, env={}, check=False, capture_output=True, timeout=TIMEOUT_SECONDS)
    assert b"Refused: mailbox_full" in done.stderr, done.stderr.decode()
    assert node.metric("waystation_mailbox_limited_total") > 0, "the client never reached the rate"
    assert node.metric("waystation_mailbox_stored_total") == room
