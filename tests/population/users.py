"""The users of a history as clients, and the push service that wakes them."""

import asyncio
import secrets
import ssl
import time
from contextlib import suppress
from pathlib import Path

from tests.harness.certificates import Authority
from tests.harness.history import key_of, name_of
from tests.harness.node import Node
from tests.harness.ports import free_ports
from tests.soak.phone import Phone

PUSH_SECONDS = 0.1
LOST = (OSError, asyncio.IncompleteReadError)


class User(Phone):
    """A phone that proves the key of the user with its number."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.name, self._key = name_of(number), key_of(number)

    async def visit(self, node: Node) -> None:
        await self.connect(int(node.url.rpartition(":")[2]), None)

    async def receive(self, stores: list[int]) -> None:
        """Waits for one blob from each of these stores."""
        while any(sum(body[0] == store for _, body in self._blobs) < stores.count(store) for store in stores):
            await self._next("EncryptedUpdate")

    @property
    def blobs(self) -> int:
        """The number of different blobs that have arrived, over all visits."""
        return len(set(self._blobs))

    async def catches_up(self) -> bool:
        """Reads the backlog, and returns whether it was complete."""
        return bool((await self._next("CaughtUp"))["complete"])

    async def stay(self) -> None:
        """Acknowledges all blobs, and answers pings until the connection is lost."""
        with suppress(*LOST):
            while True:
                while self._blobs:
                    self._send("Acknowledgment", message_id=self._blobs.pop()[0], status="ReceivedByRecipient")
                await self._next("EncryptedUpdate")

    async def purge(self) -> None:
        self._send("PurgeRequest")
        await self._next("PurgeResponse")

    async def write_to_all(self, recipients: list[str]) -> int:
        """Stores one blob for each, and repeats those that are refused for their rate. Returns how many those were."""
        refusals = 0
        while recipients:
            for recipient in recipients:
                self._send("EncryptedUpdate", b"news", recipient_id=recipient, sender_id=self.name)
            answers = {recipient: await self._answer() for recipient in recipients}
            if others := set(answers.values()) - {"Stored", "rate_limited"}:
                raise RuntimeError(f"blobs were refused with {others}")
            recipients = [recipient for recipient in recipients if answers[recipient] != "Stored"]
            refusals += len(recipients)
            await asyncio.sleep(5 if recipients else 0)
        return refusals

    def _send(self, kind: str, contents: bytes = b"", **members: object) -> None:
        if kind == "Handshake":
            nonce, now = secrets.token_bytes(32), int(time.time())
            signature = self._key.sign(nonce + now.to_bytes(8)).hex()
            members |= {"identity_public_key": self.name, "nonce": nonce.hex(), "timestamp": now, "signature": signature}
        super()._send(kind, contents, **members)


class PushService:
    """Accepts each push after `PUSH_SECONDS`. Nodes use it if they have these `settings`."""

    def __init__(self, folder: Path) -> None:
        authority, self._port = Authority(folder), free_ports(1)[0]
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(*authority.issue("push", "IP:127.0.0.1"))
        self.url = f"https://127.0.0.1:{self._port}"
        self.woken: set[int] = set()
        self.settings = {
            "RELAY_WEB_PUSH_CONTACT": "operator@relay.example",
            "RELAY_WEB_PUSH_ALLOWED_NETWORKS": "127.0.0.1",
            "RELAY_OUTBOUND_CA_FILE": str(authority.certificate),
        }

    async def serve(self) -> asyncio.Server:
        return await asyncio.start_server(self._answer, "127.0.0.1", self._port, ssl=self._tls)

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(*LOST, asyncio.CancelledError):
            while True:
                head = (await reader.readuntil(b"\r\n\r\n")).lower()
                await reader.readexactly(int(head.partition(b"content-length:")[2].split()[0]))
                await asyncio.sleep(PUSH_SECONDS)
                self.woken.add(int(head.split()[1].rpartition(b"/")[2]))
                writer.write(b"HTTP/1.1 201 Created\r\nContent-Length: 0\r\n\r\n")
        writer.close()
