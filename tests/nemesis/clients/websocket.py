"""As much of a WebSocket client (RFC 6455) as the relay needs: it never fragments a message."""

import os
import socket
import struct
import time

TEXT, BINARY, CLOSE, PING, PONG = 1, 2, 8, 9, 10
WRITE_SECONDS = 3
UPGRADE = (
    b"GET %s HTTP/1.1\r\nHost: relay\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)
ZERO_MASK = bytes(4)


class WebSocket:
    """A connection to a node. Opening one may raise `OSError`; later failures set `has_ended`."""

    def __init__(self, node, path, seconds):
        self.node = node
        self.has_ended = False
        self.close_reason = b""
        self._buffer = b""
        self._socket = node.connect(seconds)
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._upgrade(path)
        except OSError:
            self.close()
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def fileno(self):
        return self._socket.fileno()

    def close(self):
        self.has_ended = True
        self._socket.close()

    def send(self, opcode, data):
        try:
            self._socket.settimeout(WRITE_SECONDS)
            self._socket.sendall(framed(opcode, data, os.urandom(4)))
        except OSError:
            self.has_ended = True

    def messages(self, seconds):
        """Yields the messages that arrive within this time, or until the connection ends."""
        deadline = time.monotonic() + seconds
        while not self.has_ended:
            opcode, data = self._take_frame()
            if opcode in (TEXT, BINARY):
                yield data
            elif opcode == PING:
                self.send(PONG, data)
            elif opcode == CLOSE:
                self.has_ended, self.close_reason = True, data[2:]
            elif opcode is None and not self._read(deadline):
                return

    def _upgrade(self, path):
        self._socket.sendall(UPGRADE % path.encode())
        while b"\r\n\r\n" not in self._buffer and (chunk := self._socket.recv(1 << 16)):
            self._buffer += chunk
        head, _, self._buffer = self._buffer.partition(b"\r\n\r\n")
        self.has_ended = not head.startswith(b"HTTP/1.1 101")

    def _read(self, deadline):
        """Adds to the buffer, and returns whether anything came."""
        try:
            self._socket.settimeout(max(0.001, deadline - time.monotonic()))
            chunk = self._socket.recv(1 << 16)
        except TimeoutError:
            return False
        except OSError:
            chunk = b""
        self._buffer += chunk
        self.has_ended = not chunk
        return bool(chunk)

    def _take_frame(self):
        """Removes the first frame from the buffer. The opcode is None while that frame is incomplete."""
        buffer = self._buffer
        size = buffer[1] & 127 if len(buffer) >= 2 else 0
        start = {126: 4, 127: 10}.get(size, 2)
        if start > 2:
            size = int.from_bytes(buffer[2:start], "big")
        if len(buffer) < start + size:
            return None, b""
        self._buffer = buffer[start + size :]
        return buffer[0] & 15, buffer[start : start + size]


def framed(opcode: int, data: bytes, mask: bytes = ZERO_MASK) -> bytes:
    """Returns a client's frame. Load generators leave the mask at zero, which saves time."""
    size = len(data)
    if size < 126:
        length = struct.pack("!B", 0x80 | size)
    elif size < 1 << 16:
        length = struct.pack("!BH", 0x80 | 126, size)
    else:
        length = struct.pack("!BQ", 0x80 | 127, size)
    if mask != ZERO_MASK:
        data = (int.from_bytes(data) ^ int.from_bytes((mask * (size // 4 + 1))[:size])).to_bytes(size)
    return bytes([0x80 | opcode]) + length + mask + data
