"""Callers over TCP or TLS who stop reading for a while, as in a tunnel."""

import hashlib
import hmac
import os
import socket
import ssl
import struct
import time

from tests.harness.node import turn_credentials

COOKIE = 0x2112A442
ALLOCATE, REFRESH, CHANNEL_BIND, SUCCESS, CHANNEL = 3, 4, 9, 0x100, 0x4000
USERNAME, INTEGRITY, NUMBER, PEER, REALM, NONCE, RELAYED, TRANSPORT = 6, 8, 12, 18, 20, 21, 22, 25
DATAGRAM_BYTES, DATAGRAMS = 1200, 300
# The TLS port closes a connection that has taken nothing for 20 seconds.
MAX_PAUSE_SECONDS = 12


class Caller:
    """An allocation with a channel to `peer_port` of loopback."""

    def __init__(self, number: int, port: int, trust: ssl.SSLContext | None, peer_port: int) -> None:
        plain = socket.socket()
        plain.settimeout(30)
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16384)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
        plain.bind((f"127.{210 + number // 250}.{number % 250}.1", 0))
        plain.connect(("127.0.0.1", port))
        with trust.wrap_socket(plain, server_hostname="127.0.0.1") if trust else plain as connection:
            self.stream = connection.makefile("rwb")
        self.media_bytes, self._key = 0, b""
        self._login: dict[int, bytes] = {}
        udp = {TRANSPORT: bytes([socket.IPPROTO_UDP, 0, 0, 0])}
        challenge = self.ask(ALLOCATE, udp)
        user, password = map(str.encode, turn_credentials(str(number), 3600))
        self._login = {USERNAME: user, REALM: challenge[REALM], NONCE: challenge[NONCE]}
        self._key = hashlib.md5(b":".join([user, challenge[REALM], password])).digest()
        self.relayed = "127.0.0.1", int.from_bytes(self.ask(ALLOCATE, udp)[RELAYED][2:4]) ^ COOKIE >> 16
        peer = struct.pack("!HHI", 1, peer_port ^ COOKIE >> 16, socket.INADDR_LOOPBACK ^ COOKIE)
        self.ask(CHANNEL_BIND, {NUMBER: struct.pack("!Hxx", CHANNEL), PEER: peer})

    def ask(self, method: int, attributes: dict[int, bytes]) -> dict[int, bytes]:
        """Returns the attributes of the response, and counts the media that comes before it."""
        body = b"".join(_attribute(*pair) for pair in (attributes | self._login).items())
        request = struct.pack("!HHI", method, len(body) + 24 * bool(self._key), COOKIE) + os.urandom(12) + body
        if self._key:
            request += _attribute(INTEGRITY, hmac.digest(self._key, request, "sha1"))
        self.stream.write(request)
        self.stream.flush()
        while (header := struct.unpack("!HH", self.stream.read(4)))[0] == CHANNEL:
            self.media_bytes += len(self.stream.read(header[1]))
        body, found = self.stream.read(16 + header[1])[16:], {}
        if self._key and header[0] != method | SUCCESS:
            raise RuntimeError(f"a caller was refused: {body!r}")
        while body:
            kind, length = struct.unpack_from("!HH", body)
            found[kind], body = body[4 : 4 + length], body[4 + length + -length % 4 :]
        return found


def stall_calls(port: int, trust: ssl.SSLContext | None, count: int) -> int:
    """Sends media to callers who read none, and then refresh. Returns the most old media that one gets, in bytes."""
    with socket.socket(type=socket.SOCK_DGRAM) as peer:
        peer.bind(("127.0.0.1", 0))
        callers = [Caller(number, port, trust, peer.getsockname()[1]) for number in range(count)]
        end = time.monotonic() + MAX_PAUSE_SECONDS
        for _ in range(DATAGRAMS):
            for caller in callers:
                peer.sendto(bytes(DATAGRAM_BYTES), caller.relayed)
            if time.monotonic() > end:
                break
            time.sleep(0.003)
    time.sleep(1)
    for caller in callers:
        # The first response would overtake media that the node has kept.
        caller.ask(REFRESH, {})
        caller.ask(REFRESH, {})
        caller.stream.close()
    return max(caller.media_bytes for caller in callers)


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("!HH", kind, len(value)) + value + bytes(-len(value) % 4)
