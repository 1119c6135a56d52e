"""A client of mailboxes, as docs/mailboxes.md describes it."""

import json
import os
import struct
import time
import uuid

from tests.nemesis.clients.websocket import BINARY, WebSocket


def new_name():
    return os.urandom(32).hex()


class MailboxClient(WebSocket):
    """A session under `name`, or under a `key` that it proves. `blobs` has the id and the text of each delivery."""

    def __init__(self, node, name=None, key=None, seconds=15, **handshake):
        super().__init__(node, "/", min(seconds, 5))
        self.name = key.public.hex() if key else name or new_name()
        self.blobs = []
        # Only a client that asks for `answers` is told that all stores have delivered all they had.
        self.has_whole_backlog = False
        self._write("Handshake", client_id=self.name, **(_proof(key) if key else {}), **handshake)
        self.is_greeted = self._wait_for_type("HandshakeAck", seconds) is not None

    def received(self, blob_id, text):
        self.blobs.append((blob_id, text))

    def read(self, seconds):
        self._wait_for(lambda _: False, seconds)

    def read_until_it_has(self, texts, seconds):
        """Returns whether blobs with all these texts have come in time."""

        def has_all(_payload=None):
            return set(texts) <= {text for _, text in self.blobs}

        return has_all() or self._wait_for(has_all, seconds) is not None

    def store(self, recipient, text, seconds, size=0):
        """Sends a blob whose message id is its text, which spaces pad to `size` bytes.

        Returns "Stored", "Failed", or None without an answer.
        """

        def is_answer(payload):
            return payload.get("message_id") == text and payload["status"] in ("Stored", "Failed")

        ciphertext = list(text.encode().ljust(size))
        self._write("EncryptedUpdate", text, recipient_id=recipient, sender_id=self.name, ciphertext=ciphertext)
        answer = self._wait_for(is_answer, seconds)
        return answer and answer["status"]

    def acknowledge(self, blob_ids, seconds):
        """Returns whether the node is done. Acknowledgments have no answer, so a later request has to show that."""
        for blob_id in blob_ids:
            self._write("Acknowledgment", message_id=blob_id, status="ReceivedByRecipient")
        self._write("RecoveryProofQuery", key_hashes=[])
        return self._wait_for_type("RecoveryProofResponse", seconds) is not None

    def purge(self, seconds):
        """Returns how many blobs the node says it has deleted, or None without an answer."""
        self._write("PurgeRequest")
        answer = self._wait_for_type("PurgeResponse", seconds)
        return answer and answer["blobs_deleted"]

    def _write(self, kind, frame_id=None, /, **members):
        envelope = {"version": 1, "message_id": frame_id or str(uuid.uuid4()), "timestamp": int(time.time())}
        text = json.dumps(envelope | {"payload": {"type": kind, **members}}).encode()
        self.send(BINARY, struct.pack("!I", len(text)) + text)

    def _wait_for_type(self, kind, seconds):
        return self._wait_for(lambda payload: payload["type"] == kind, seconds)

    def _wait_for(self, is_wanted, seconds):
        """Returns the first payload that is wanted, or None. Blobs that arrive meanwhile are kept."""
        for message in self.messages(seconds):
            frame = json.loads(message[4:])
            payload = frame["payload"]
            if payload["type"] == "EncryptedUpdate":
                self.received(frame["message_id"], bytes(payload["ciphertext"]).decode("latin-1"))
            elif payload["type"] == "CaughtUp":
                self.has_whole_backlog = payload["complete"]
            if is_wanted(payload):
                return payload
        return None


def _proof(key):
    nonce, timestamp = os.urandom(32), int(time.time())
    signature = key.sign(nonce + struct.pack("!Q", timestamp)).hex()
    return {
        "identity_public_key": key.public.hex(),
        "nonce": nonce.hex(),
        "timestamp": timestamp,
        "signature": signature,
    }
