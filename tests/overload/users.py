"""The clients of both sides. They carry the same contents, and acknowledge or respond at once."""

import json
import time
from base64 import b64encode
from datetime import UTC, datetime
from functools import cache
from random import randbytes

from tests.nemesis.clients.keys import Key
from tests.nemesis.clients.websocket import BINARY, TEXT
from tests.overload.load import Client

# A blob ends with the number of its message, and has 256 bytes with it.
NUMBER_BYTES, RANDOM_BYTES = 8, 248
PAYLOAD = b'"encrypted_payload":"%s"' % b64encode(randbytes(192))
KEY = Key()


def field(data: bytes, name: bytes) -> bytes:
    """Finds a string in JSON, in a fraction of the time that a parser would take."""
    return data.partition(b'"%s":"' % name)[2].partition(b'"')[0]


@cache
def timestamp(second: int) -> bytes:
    return datetime.fromtimestamp(second, UTC).strftime("%FT%T.000Z").encode()


def dcp_frame(kind: bytes, members: bytes) -> bytes:
    """The members, and their order, are those of DCP's own clients."""
    return b'{"type":"%s","payload":{"version":"1",%s},"timestamp":"%s"}' % (kind, members, timestamp(int(time.time())))


def proof(vault: bytes) -> dict[str, str]:
    now, nonce, key = timestamp(int(time.time())), randbytes(32), b64encode(KEY.public)
    members = {"vault_id": vault, "public_key": key, "signing_public_key": key, "timestamp": now}
    members |= {"nonce": b64encode(nonce), "signature": b64encode(KEY.sign(vault + now + nonce))}
    return {name: value.decode() for name, value in members.items()}


def request(number: bytes, vault: bytes) -> bytes:
    form = b'"vault_id":"%s","request_id":"%s","action_type":"read",%s,"expires_at":"%s"'
    return dcp_frame(b"request", form % (vault, number, PAYLOAD, timestamp(int(time.time()) + 300)))


def response(asked: bytes) -> bytes:
    form = b'"request_id":"%s",%s,"timestamp":"%s"'
    return dcp_frame(b"response", form % (field(asked, b"request_id"), PAYLOAD, timestamp(int(time.time()))))


class Mailbox(Client):
    def greet(self) -> None:
        self._frame(b"hello", b'"Handshake","client_id":"%s","features":["answers","raw"]' % self.name)

    def send(self, number: bytes, to: Client) -> None:
        payload = b'"EncryptedUpdate","recipient_id":"%s","sender_id":"%s"' % (to.name, self.name)
        self._frame(number, payload, randbytes(RANDOM_BYTES) + number)

    def read(self, data: bytes) -> None:
        if b'"EncryptedUpdate"' in data:
            self.load.deliver(data[-NUMBER_BYTES:])
            blob = field(data, b"message_id")
            self._frame(b"ack", b'"Acknowledgment","message_id":"%s","status":"ReceivedByRecipient"' % blob)
        elif b'"reason"' in data:
            self.load.refusals[field(data, b"reason").decode()] += 1
        elif b'"HandshakeAck"' in data:
            self.is_ready = True

    def _frame(self, name: bytes, payload: bytes, contents: bytes = b"") -> None:
        text = b'{"version":1,"message_id":"%s","timestamp":1771000000,"payload":{"type":%s}}' % (name, payload)
        self.write(BINARY, len(text).to_bytes(4) + text + contents)


class Agent(Client):
    path = b"/ws-client"

    def greet(self) -> None:
        self.is_ready = True

    def send(self, number: bytes, to: Client) -> None:
        self.write(TEXT, request(number, to.name))

    def read(self, data: bytes) -> None:
        if data.startswith(b'{"type":"response"'):
            self.load.deliver(field(data, b"request_id"))
        elif data.startswith(b'{"type":"error"'):
            self.load.refusals[field(data, b"code").decode()] += 1


class Vault(Agent):
    path = b"/ws"

    def greet(self) -> None:
        self.write(TEXT, json.dumps({"type": "register", "payload": proof(self.name)}).encode())

    def heartbeat(self) -> None:
        self.write(TEXT, b'{"type":"heartbeat","payload":{"vault_id":"%s"}}' % self.name)

    def read(self, data: bytes) -> None:
        if data.startswith(b'{"type":"request"'):
            self.write(TEXT, response(data))
        elif b'"registered":true' in data:
            self.is_ready = True
        elif data.startswith(b'{"type":"error"'):
            self.load.refusals[f"{field(data, b'code').decode()} for a vault"] += 1
            if not self.is_ready:
                raise ConnectionRefusedError


class NatsUser(Client):
    """Either end of request-reply."""

    def greet(self) -> None:
        self._stream = b""
        self.write(BINARY, b'CONNECT {"verbose":false,"headers":true,"no_responders":true}\r\n')
        self.write(BINARY, b"SUB user.%d 1\r\nSUB _INBOX.%d.* 2\r\nPING\r\n" % (self.number, self.number))

    def send(self, number: bytes, to: Client) -> None:
        self.publish(b"user.%d _INBOX.%d.%s" % (to.number, self.number, number), request(number, to.name))

    def publish(self, subjects: bytes, body: bytes) -> None:
        self.write(BINARY, b"PUB %s %d\r\n%s\r\n" % (subjects, len(body), body))

    def handle(self, reply_to: bytes | None, body: bytes) -> None:
        if reply_to:
            self.publish(reply_to, response(body))
        else:
            self.load.deliver(field(body, b"request_id"))

    def read(self, data: bytes) -> None:
        data, at = self._stream + data, 0
        while end := data.find(b"\n", at) + 1:
            kind, *words = data[at:end].split()
            if kind in (b"MSG", b"HMSG"):
                start, end = end, end + int(words[-1]) + 2
                if len(data) < end:
                    break
                body = data[start : end - 2]
                if body.startswith(b"NATS/1.0 ") or b'"error":' in body:
                    self.load.refusals["error"] += 1
                else:
                    self.handle(words[2] if words[1] == b"1" else None, body)
            elif kind == b"PING":
                self.write(BINARY, b"PONG\r\n")
            elif kind == b"PONG":
                self.is_ready = True
            at = end
        self._stream = data[at:]


class JetStreamUser(NatsUser):
    def send(self, number: bytes, to: Client) -> None:
        subjects = b"node%d.%d _INBOX.%d.%s" % (to.node, to.number, self.number, number)
        headers = b"NATS/1.0\r\nNats-Msg-Id: %s\r\n\r\n" % number
        body = headers + randbytes(RANDOM_BYTES) + number
        self.write(BINARY, b"HPUB %s %d %d\r\n%s\r\n" % (subjects, len(headers), len(body), body))

    def handle(self, reply_to: bytes | None, body: bytes) -> None:
        if reply_to:
            self.load.deliver(body[-NUMBER_BYTES:])
            self.publish(reply_to, b"+ACK")
