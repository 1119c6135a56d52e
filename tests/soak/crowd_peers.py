"""libp2p peers that send files to slow readers. They speak TLS and yamux themselves, so one thread runs a crowd."""

import asyncio
import itertools
import ssl
import struct
import subprocess
from contextlib import suppress
from pathlib import Path

MULTISTREAM = b"/multistream/1.0.0\n"
HOP, STOP = b"/libp2p/circuit/relay/0.2.0/hop\n", b"/libp2p/circuit/relay/0.2.0/stop\n"
# These are protobuf messages of circuit relay version 2. A peer id follows `CONNECT`.
RESERVE, CONNECT, ACCEPT, GRANTED = b"\x08\x00", b"\x08\x01\x12\x28\x0a\x26", b"\x08\x01\x20\x64", b"\x28\x64"
HEADER = struct.Struct("!xBHII")
DATA, WINDOW, PING = range(3)
SYN, ACK, FIN, RST = 1, 2, 4, 8
FIRST_WINDOW, SLOW_BYTES_PER_SECOND = 256 << 10, 8 << 10


class Peer:
    def __init__(self, number: int, folder: Path) -> None:
        self._address = f"127.200.{number}.1"
        self.id, self._tls = _identity(folder)
        # What this peer may still send on each of its open circuits.
        self.credits: dict[int, int] = {}
        self._accepted: set[int] = set()
        self._answers: dict[int, asyncio.StreamReader] = {}
        self._numbers = itertools.count(1, 2)

    async def reserve(self, port: int, tasks: asyncio.TaskGroup) -> None:
        self._reader, self._writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(self._address, 0))
        await self._agree(b"/tls/1.0.0\n")
        await self._writer.start_tls(self._tls)
        await self._agree(b"/yamux/1.0.0\n")
        self._reading = tasks.create_task(self._read())
        await self._ask(RESERVE)

    async def dial(self, target: "Peer") -> None:
        """Opens a circuit, unless the node refuses it."""
        with suppress(asyncio.IncompleteReadError):
            # The request has used some of the window.
            self.credits[await self._ask(CONNECT + target.id)] = FIRST_WINDOW - 128

    async def transfer(self, seconds: int) -> None:
        """Sends all that the node allows on each circuit, and allows little itself."""
        for _ in range(seconds):
            for stream in self._accepted:
                self._writer.write(HEADER.pack(WINDOW, 0, stream, SLOW_BYTES_PER_SECOND))
            for stream in list(self.credits):
                if credit := self.credits.get(stream):
                    self.credits[stream] = 0
                    self._send(stream, 0, bytes(credit))
                    await self._writer.drain()
            await asyncio.sleep(1)

    def close(self) -> None:
        self._reading.cancel()
        self._writer.transport.abort()

    async def _agree(self, protocol: bytes) -> None:
        self._writer.write(_framed(MULTISTREAM, protocol))
        await self._reader.readuntil(protocol)

    async def _ask(self, request: bytes) -> int:
        """Returns the stream of the request. Raises an error if the node closes it without granting the request."""
        stream = next(self._numbers)
        self._answers[stream] = asyncio.StreamReader()
        self._send(stream, SYN, _framed(MULTISTREAM, HOP, request))
        await self._answers[stream].readuntil(GRANTED)
        del self._answers[stream]
        return stream

    def _send(self, stream: int, flags: int, data: bytes) -> None:
        self._writer.write(HEADER.pack(DATA, flags, stream, len(data)) + data)

    async def _read(self) -> None:
        while True:
            kind, flags, stream, length = HEADER.unpack(await self._reader.readexactly(HEADER.size))
            data = await self._reader.readexactly(length if kind == DATA else 0)
            if kind == PING:
                self._writer.write(HEADER.pack(PING, ACK, 0, length))
            elif flags & (FIN | RST):
                self.credits.pop(stream, None)
                self._accepted.discard(stream)
                with suppress(KeyError):
                    self._answers[stream].feed_eof()
            elif stream in self._answers:
                self._answers[stream].feed_data(data)
            elif kind == WINDOW and stream in self.credits:
                self.credits[stream] += length
            elif data.startswith(_framed(MULTISTREAM, STOP)):
                self._accepted.add(stream)
                self._send(stream, ACK, _framed(MULTISTREAM, STOP, ACCEPT))
            elif data.startswith(_framed(MULTISTREAM)):
                self._send(stream, ACK, _framed(MULTISTREAM, b"na\n"))


async def send_files(port: int, folder: Path, count: int, seconds: int) -> int:
    """Has each of `count` peers send to all others. Returns how many circuits are open at the end."""
    peers = [Peer(number, folder) for number in range(count)]
    async with asyncio.TaskGroup() as tasks:
        await asyncio.gather(*(peer.reserve(port, tasks) for peer in peers))
        for source, target in itertools.permutations(peers, 2):
            await source.dial(target)
        await asyncio.gather(*(peer.transfer(seconds) for peer in peers))
        for peer in peers:
            peer.close()
    return sum(len(peer.credits) for peer in peers)


def _framed(*messages: bytes) -> bytes:
    return b"".join(bytes([len(message)]) + message for message in messages)


def _identity(folder: Path) -> tuple[bytes, ssl.SSLContext]:
    """Returns a new peer id, and the certificate that proves it as libp2p's specification of TLS describes."""

    def openssl(arguments: str) -> bytes:
        return subprocess.check_output(["openssl", *arguments.split()], cwd=folder)

    openssl("genpkey -algorithm ed25519 -out peer.key")
    key_info = openssl("pkey -in peer.key -pubout -outform DER")
    (folder / "signed").write_bytes(b"libp2p-tls-handshake:" + key_info)
    key, signature = b"\x08\x01\x12\x20" + key_info[-32:], openssl("pkeyutl -sign -rawin -inkey peer.key -in signed")
    extension = f"1.3.6.1.4.1.53594.1.1=DER:30680424{key.hex()}0440{signature.hex()}"
    openssl(f"req -x509 -config /dev/null -key peer.key -subj /CN=peer -addext {extension} -out peer.pem")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.set_alpn_protocols(["libp2p"])
    tls.load_cert_chain(folder / "peer.pem", folder / "peer.key")
    return b"\x00\x24" + key, tls
