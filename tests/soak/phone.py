"""A mailbox client with an address of its own, of which one thread runs thousands."""

import asyncio
import json
import re
import secrets
import socket
import ssl
import struct
import time
from typing import Any

from tests.nemesis.clients.websocket import BINARY, CLOSE, PING, PONG, UPGRADE, framed

PHOTO_BYTES = 600_000
SLOW_BYTES_PER_SECOND = 64_000


class RefusedError(ConnectionError):
    """A node has refused the upgrade. If it is overloaded, it says after how many seconds to come back."""

    def __init__(self, head: bytes) -> None:
        super().__init__(f"the node has refused the connection: {head!r}")
        found = re.search(rb"\nretry-after: (\d+)", head)
        self.retry_after = int(found[1]) if found else None


class Phone:
    """It uses the extensions `answers` and `raw`. A slow one has the small packets and window of a mobile line."""

    def __init__(self, number: int, *, is_slow: bool = False) -> None:
        self.name = secrets.token_hex(32)
        self._address = f"127.{1 + number // 250}.{number % 250}.1"
        self._is_slow = is_slow
        self._blobs: list[tuple[str, bytes]] = []

    async def connect(self, port: int, trust: ssl.SSLContext | None) -> None:
        plain = socket.socket()
        plain.setblocking(False)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._is_slow:
            plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32768)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
        plain.bind((self._address, 0))
        await asyncio.get_running_loop().sock_connect(plain, ("127.0.0.1", port))
        host = "127.0.0.1" if trust else None
        self._reader, self._writer = await asyncio.open_connection(
            sock=plain, ssl=trust, server_hostname=host, limit=8192
        )
        self._writer.write(UPGRADE % b"/")
        head = await self._reader.readuntil(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 101 "):
            self.close()
            raise RefusedError(head)
        self._send("Handshake", client_id=self.name, features=["answers", "raw"])
        await self._next("HandshakeAck")

    async def put(self, to: str, contents: bytes) -> str:
        """Returns "Stored", or the reason of the refusal."""
        return (await self.put_many(to, contents, 1))[0]

    async def put_many(self, to: str, contents: bytes, count: int) -> list[str]:
        """Sends all blobs before it reads the first answer."""
        for _ in range(count):
            self._send("EncryptedUpdate", contents, recipient_id=to, sender_id=self.name)
        return [await self._answer() for _ in range(count)]

    async def _answer(self) -> str:
        while (answer := await self._next("Acknowledgment"))["status"] not in ("Stored", "Failed"):
            pass
        return str(answer.get("reason", answer["status"]))

    async def store(self, to: str, contents: bytes) -> None:
        if (answer := await self.put(to, contents)) != "Stored":
            raise RuntimeError(f"a blob of {len(contents)} bytes was refused with {answer}")

    async def fetch(self, expected: bytes) -> None:
        """Waits for the next blob, and acknowledges it."""
        if not self._blobs:
            await self._next("EncryptedUpdate")
        blob_id, contents = self._blobs.pop(0)
        if contents != expected:
            raise RuntimeError("a blob has arrived with other contents")
        self._send("Acknowledgment", message_id=blob_id, status="ReceivedByRecipient")
        await self.ping()

    async def ping(self) -> None:
        self._send("Ping")
        await self._next("Pong")

    def keep_alive(self) -> None:
        self._writer.write(framed(PING, b""))

    def close(self) -> None:
        self._writer.transport.abort()

    def _send(self, kind: str, contents: bytes = b"", **members: object) -> None:
        message = {"version": 1, "message_id": secrets.token_hex(8), "timestamp": int(time.time())}
        text = json.dumps(message | {"payload": {"type": kind, **members}}).encode()
        self._writer.write(framed(BINARY, struct.pack("!I", len(text)) + text + contents))

    async def _next(self, kind: str) -> dict[str, Any]:
        while True:
            data = await self._read_message()
            end = 4 + int.from_bytes(data[:4])
            message = json.loads(data[4:end])
            if message["payload"]["type"] == "EncryptedUpdate":
                self._blobs.append((message["message_id"], data[end:]))
            if message["payload"]["type"] == kind:
                return dict(message["payload"])

    async def _read_message(self) -> bytes:
        while True:
            first, size = await self._reader.readexactly(2)
            if size >= 126:
                size = int.from_bytes(await self._reader.readexactly(2 if size == 126 else 8))
            parts, step = [], SLOW_BYTES_PER_SECOND // 4 if self._is_slow else size + 1
            for left in range(size, 0, -step):
                parts.append(await self._reader.readexactly(min(step, left)))
                if left > step:
                    await asyncio.sleep(1 / 4)
            opcode, data = first & 15, b"".join(parts)
            if opcode == BINARY:
                return data
            if opcode == CLOSE:
                raise ConnectionError(f"the node has closed the connection: {data!r}")
            if opcode == PING:
                self._writer.write(framed(PONG, data))
