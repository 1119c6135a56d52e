"""The mailbox protocol by hand, with its extensions `answers` and `raw`."""

import json
import os
import time
import uuid
from typing import Any

from nacl.signing import SigningKey
from websockets.sync.client import ClientConnection

FEATURES = ["answers", "raw"]
ANSWER_SECONDS = 30
ATTEMPTS = 5


class Refused(Exception):
    """The relay has refused a request, for this reason."""


def write(socket: ClientConnection, payload: dict[str, Any], contents: bytes = b"", message_id: str = "") -> None:
    envelope = {"version": 1, "message_id": message_id or str(uuid.uuid4()), "timestamp": int(time.time())}
    header = json.dumps({**envelope, "payload": payload}).encode()
    socket.send(len(header).to_bytes(4, "big") + header + contents)


def read(socket: ClientConnection, timeout: float | None = None) -> tuple[str, dict[str, Any], bytes]:
    """Returns the id, the payload and the contents of the next frame."""
    frame = socket.recv(timeout, decode=False)
    end = 4 + int.from_bytes(frame[:4], "big")
    header = json.loads(frame[4:end])
    return header["message_id"], header["payload"], frame[end:]


def shake_hands(socket: ClientConnection, key: SigningKey) -> None:
    me, nonce, now = bytes(key.verify_key).hex(), os.urandom(32), int(time.time())
    signature = key.sign(nonce + now.to_bytes(8, "big")).signature
    proof = {"identity_public_key": me, "nonce": nonce.hex(), "timestamp": now, "signature": signature.hex()}
    # With `to_keys`, the relay keeps each blob for the recipient's key, even if that key has never connected.
    write(socket, {"type": "Handshake", "client_id": me, "features": FEATURES, "to_keys": True, **proof})
    _, answer, _ = read(socket, ANSWER_SECONDS)
    if answer["type"] != "HandshakeAck":
        raise Refused(answer["reason"])
    if not set(FEATURES) <= set(answer["features"]):
        raise Refused("this node is too old for the extensions")


def store(socket: ClientConnection, to: str, blob: bytes) -> None:
    """Returns when the blob is durable. All attempts have one id, so the relay stores it once."""
    message_id, pause = str(uuid.uuid4()), 0.0
    for _ in range(ATTEMPTS):
        time.sleep(pause)
        write(socket, {"type": "EncryptedUpdate", "recipient_id": to}, blob, message_id)
        answer = _answer_to(socket, message_id)
        if answer["status"] != "Failed":
            return
        if "retry_after_ms" not in answer:
            break
        pause = answer["retry_after_ms"] / 1000
    raise Refused(answer["reason"])


def _answer_to(socket: ClientConnection, message_id: str) -> dict[str, Any]:
    """Skips deliveries, which stay in the mailbox. The refusal of a frame that the relay could not read has no id."""
    while True:
        _, payload, _ = read(socket, ANSWER_SECONDS)
        if payload["type"] == "Acknowledgment" and payload["message_id"] in (message_id, ""):
            return payload
