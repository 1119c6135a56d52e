"""A mailbox without the library, encrypted end to end.

usage: client.py KEY_FILE                 print the id; a missing key is made
       client.py KEY_FILE RELAY           print messages as they come
       client.py KEY_FILE RELAY ID TEXT   send a message
"""

import json
import os
import sys
from pathlib import Path

from nacl.exceptions import CryptoError
from websockets.sync.client import ClientConnection, connect

from blobs import load_key, seal, unseal
from protocol import Refused, read, shake_hands, store, write

key_file = Path(sys.argv[1] if len(sys.argv) in (2, 3, 5) else sys.exit(__doc__))
if not key_file.exists():
    key_file.touch(mode=0o600)
    key_file.write_bytes(os.urandom(32))
key = load_key(key_file.read_bytes())


def handle(blob: bytes) -> bool:
    """Returns whether the relay may delete the blob. A fuller client may be able to read what this one cannot."""
    try:
        sender, data = unseal(key, blob)
    except (CryptoError, ValueError) as cause:
        print(f"Left a blob in the mailbox that this client cannot read: {cause}", file=sys.stderr)
        return False
    print(f"{sender[:8]}: {json.dumps(data.decode(errors='replace'), ensure_ascii=False)}", flush=True)
    return True


def receive(socket: ClientConnection) -> None:
    while True:
        blob_id, payload, blob = read(socket)
        if payload["type"] == "CaughtUp":
            print("Caught up" if payload["complete"] else f"Some mail may be missing: {payload['reason']}", flush=True)
        elif payload["type"] == "EncryptedUpdate" and handle(blob):
            write(socket, {"type": "Acknowledgment", "message_id": blob_id, "status": "ReceivedByRecipient"})


if len(sys.argv) == 2:
    print(bytes(key.verify_key).hex())
    sys.exit()
with connect(sys.argv[2], max_size=8 << 20) as relay:
    try:
        shake_hands(relay, key)
        if len(sys.argv) == 5:
            to, text = sys.argv[3:]
            store(relay, to, seal(key, to, text.encode()))
            print("Stored")
        else:
            receive(relay)
    except Refused as reason:
        sys.exit(f"Refused: {reason}")
