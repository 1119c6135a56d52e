"""A vault and an agent of the Delegated Custody Protocol."""

import asyncio
import base64
import json
import os
import uuid
from datetime import UTC, datetime, timedelta

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from websockets.exceptions import ConnectionClosed

REQUEST_LIFETIME = timedelta(minutes=5)
RETRY_SECONDS = 0.2


class Refused(Exception):
    """The relay answered with an error; the text is its code."""


class Lost(Exception):
    """The relay gave up a request that it had accepted; the text is the error's code."""


def _base64(data):
    return base64.b64encode(data).decode()


def _time(moment):
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _frame(kind, **payload):
    return json.dumps({"type": kind, "payload": payload, "timestamp": _time(datetime.now(UTC))})


class Vault:
    """Answers every request with its own payload, and reconnects whenever its connection ends."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.id = f"vault_{uuid.uuid4().hex}"
        self.key = Ed25519PrivateKey.generate()
        self.registered = asyncio.Event()

    async def register(self):
        """Opens a connection on which this vault is known, and returns it."""
        socket = await self.nodes.connect("/ws")
        moment, nonce = _time(datetime.now(UTC)), os.urandom(32)
        public_key = _base64(self.key.public_key().public_bytes_raw())
        await socket.send(_frame(
            "register", vault_id=self.id, public_key=public_key, signing_public_key=public_key, timestamp=moment,
            nonce=_base64(nonce), signature=_base64(self.key.sign(self.id.encode() + moment.encode() + nonce))))
        answer = json.loads(await socket.recv())
        if answer["type"] == "error":
            raise Refused(answer["payload"]["code"])
        self.registered.set()
        return socket

    async def serve(self):
        """Answers until it is cancelled."""
        while True:
            try:
                async with await self.register() as socket:
                    async for text in socket:
                        await self._answer(socket, json.loads(text))
            except ConnectionClosed:
                pass
            except Refused:
                await asyncio.sleep(RETRY_SECONDS)

    async def _answer(self, socket, frame):
        if frame["type"] == "request":
            asked = frame["payload"]
            await socket.send(_frame(
                "response", version="1", request_id=asked["request_id"], encrypted_payload=asked["encrypted_payload"],
                timestamp=_time(datetime.now(UTC))))


class Agent:
    """Sends one request at a time, again under the same id if its connection ends or the relay refuses it."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.socket = None
        self.refusals = []

    async def ask(self, vault_id):
        """Returns the payload that was sent and the one that came back."""
        request_id, sent = f"req_{uuid.uuid4().hex}", _base64(os.urandom(64))
        request = _frame(
            "request", version="1", vault_id=vault_id, request_id=request_id, action_type="read",
            encrypted_payload=sent, expires_at=_time(datetime.now(UTC) + REQUEST_LIFETIME))
        while True:
            try:
                self.socket = self.socket or await self.nodes.connect("/ws-client")
                await self.socket.send(request)
                return sent, await self._answer_to(request_id)
            except ConnectionClosed:
                self.socket = None
            except Refused as refusal:
                self.refusals.append(str(refusal))
                await asyncio.sleep(RETRY_SECONDS)

    async def _answer_to(self, request_id):
        accepted = False
        while True:
            frame = json.loads(await self.socket.recv())
            kind, payload = frame["type"], frame["payload"]
            if payload.get("request_id") != request_id:
                continue
            if kind == "error":
                raise (Lost if accepted else Refused)(payload["code"])
            if kind == "response":
                return payload["encrypted_payload"]
            accepted = accepted or kind == "ack"
