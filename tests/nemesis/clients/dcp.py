"""The two clients of DCP on WebSockets: vaults, and the agents that ask them."""

import base64
import json
import os
import time
import uuid

from tests.nemesis.clients.keys import Key
from tests.nemesis.clients.websocket import TEXT, WebSocket

ACCEPTED = "ack"
REFUSED = "RELAY_UNAUTHORIZED"
# The message of that error for a response whose request has ended.
TOO_LATE = "Not the owner of this request"


def _timestamp(seconds_ahead=0):
    return time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime(time.time() + seconds_ahead))


def _base64(data):
    return base64.b64encode(data).decode()


def proof(name: str, key: Key) -> dict[str, object]:
    """The members of a registration, which also prove a vault's key in a call by HTTP."""
    nonce = os.urandom(32)
    timestamp = _timestamp()
    public = _base64(key.public)
    signature = _base64(key.sign(name.encode() + timestamp.encode() + nonce))
    signed = {"vault_id": name, "timestamp": timestamp, "nonce": _base64(nonce), "signature": signature}
    return signed | {"public_key": public, "signing_public_key": public}


def new_request(vault: str, lifetime: float, action: str) -> dict[str, str]:
    """The envelope of a request that expires after so many seconds."""
    content = {"action_type": action, "encrypted_payload": _base64(b"hello"), "expires_at": _timestamp(lifetime)}
    return {"version": "1", "vault_id": vault, "request_id": "req_" + uuid.uuid4().hex, **content}


def response(request: str, text: str) -> dict[str, str]:
    """Answers the request of this id with `text` and the id."""
    body = _base64(f"{text} {request}".encode())
    return {"version": "1", "request_id": request, "timestamp": _timestamp(), "encrypted_payload": body}


def text_of(answer: dict[str, str]) -> str:
    return base64.b64decode(answer["encrypted_payload"]).decode()


class _DcpClient(WebSocket):
    def _write(self, kind, **payload):
        self.send(TEXT, json.dumps({"type": kind, "timestamp": _timestamp(), "payload": payload}).encode())

    def _frames(self, seconds):
        """Yields the type and the payload of each frame that arrives within this time."""
        for message in self.messages(seconds):
            frame = json.loads(message)
            yield frame["type"], frame.get("payload") or {}


class Vault(_DcpClient):
    """A vault that registers. `answer` is `ACCEPTED`, the code of an error, or None."""

    def __init__(self, node, name, key, seconds=15, deduplicates=False):
        super().__init__(node, "/ws", min(seconds, 5))
        self.name, self.deduplicates = name, deduplicates
        self._write("register", **proof(name, key), **({"deduplicates": True} if deduplicates else {}))
        self.answer = next((payload.get("code", kind) for kind, payload in self._frames(seconds)), None)

    def heartbeat(self):
        self._write("heartbeat", vault_id=self.name)

    def requests(self, seconds):
        """Yields each request that arrives within this time. `answer` changes if the name is taken away."""
        for kind, payload in self._frames(seconds):
            if kind == "error" and payload["code"] == REFUSED and payload["message"] != TOO_LATE:
                self.answer = REFUSED
            if kind == "request":
                yield payload

    def respond(self, request, text):
        self._write("response", **response(request, text))

    def serve(self, text, seconds, last=None):
        """Answers each request at once. Returns early once it has answered the request whose id is `last`."""
        for request in self.requests(seconds):
            self.respond(request["request_id"], text)
            if request["request_id"] == last:
                return


class Agent(_DcpClient):
    def __init__(self, node):
        super().__init__(node, "/ws-client", 3)
        self.last = None

    def ask(self, vault, lifetime, action="read"):
        """Sends a request that expires after so many seconds, and returns its id. `last` is its envelope."""
        self.submit(new_request(vault, lifetime, action))
        return self.last["request_id"]

    def submit(self, envelope):
        self.last = envelope
        self._write("request", **envelope)

    def outcomes(self, seconds):
        """Yields the id of each request that ends within this time, with the vault's text or the code of the error."""
        for kind, payload in self._frames(seconds):
            if kind == "response":
                yield payload["request_id"], text_of(payload)
            elif kind == "error":
                yield payload.get("request_id"), payload["code"]
