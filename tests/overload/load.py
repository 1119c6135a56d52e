"""A load generator that sends on a fixed schedule, whatever the servers answer. One thread runs all its clients."""

import math
import random
import select
import socket
import time
from abc import ABC, abstractmethod
from collections import Counter
from dataclasses import dataclass

from tests.nemesis.clients.websocket import CLOSE, PING, PONG, UPGRADE, framed

HEARTBEAT_SECONDS = 30


@dataclass(slots=True)
class Message:
    due: float
    is_light: bool
    sent: float = math.inf
    delivered: float = math.inf


class Load:
    def __init__(self, ports: list[int]) -> None:
        self.ports = ports
        self.poll = select.epoll()
        self.sockets: dict[int, Client] = {}
        self.messages: list[Message] = []
        # Refusals by their reason, and connections that have ended.
        self.refusals: Counter[str] = Counter()
        self.closed = 0
        self.heavy: list[Client] = []
        self.light: list[Client] = []
        self.recipients: list[Client] = []
        self._clients: list[Client] = []
        self._random = random.Random(1)
        self._turns: Counter[bool] = Counter()
        self._second = 0

    def connect(self) -> None:
        deadline = time.monotonic() + 120
        clients = list(dict.fromkeys(self.recipients + self.heavy + self.light))
        for first in range(0, len(clients), 30):
            for client in clients[first : first + 30]:
                client.open()
                self._clients.append(client)
            while not all(client.is_ready for client in self._clients):
                if time.monotonic() > deadline:
                    raise TimeoutError(f"only {first} clients could connect; refusals: {dict(self.refusals)}")
                self._serve(0.1)

    def offer(self, start: float, seconds: float, heavy_rate: float, light_rate: float) -> float:
        """Lets the clients write in turn to random recipients, at these total rates. Returns the end of the period."""
        rates = ((False, heavy_rate), (True, light_rate))
        plan = [(start + n / rate, is_light) for is_light, rate in rates for n in range(math.ceil(rate * seconds))]
        for due, is_light in sorted(plan):
            # A generator that has fallen behind must still read.
            if len(self.messages) % 100 == 0:
                self._serve(0)
            self._serve_until(due)
            senders = self.light if is_light else self.heavy
            self._turns[is_light] += 1
            sender, message = senders[self._turns[is_light] % len(senders)], Message(due, is_light)
            if sender.is_ready:
                sender.send(b"%08d" % len(self.messages), self._random.choice(self.recipients))
                message.sent = time.monotonic()
            else:
                self.refusals["not connected"] += 1
            self.messages.append(message)
        self._serve_until(start + seconds)
        return start + seconds

    def deliver(self, number: bytes) -> None:
        """A message that arrives twice counts once."""
        message = self.messages[int(number)]
        message.delivered = min(message.delivered, time.monotonic())

    def close(self) -> None:
        for client in list(self.sockets.values()):
            client.close()
        self.poll.close()

    def _serve_until(self, end: float) -> None:
        while (left := end - time.monotonic()) > 0:
            self._serve(min(left, 1))

    def _serve(self, seconds: float) -> None:
        for descriptor, events in self.poll.poll(seconds):
            self.sockets[descriptor].serve(events)
        if (second := int(time.monotonic())) > self._second:
            self._second = second
            for client in self._clients:
                if not client.is_open:
                    client.open()
                elif client.is_ready and (client.number + second) % HEARTBEAT_SECONDS == 0:
                    client.heartbeat()


class Client(ABC):
    """A WebSocket from an address of its own. It ignores all advice to wait, and reconnects within a second."""

    path = b"/"

    def __init__(self, load: Load, number: int) -> None:
        self.load, self.number, self.node = load, number, number % len(load.ports)
        self.name = random.randbytes(32).hex().encode()
        self.is_open = self.is_ready = False

    @abstractmethod
    def greet(self) -> None: ...

    @abstractmethod
    def send(self, number: bytes, to: "Client") -> None: ...

    @abstractmethod
    def read(self, data: bytes) -> None: ...

    def heartbeat(self) -> None:
        """Only vaults need one."""

    def open(self) -> None:
        self._socket = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.bind((f"127.{1 + self.number // 250}.{self.number % 250}.1", 0))
        self._socket.connect_ex(("127.0.0.1", self.load.ports[self.node]))
        self._unread, self._unsent = b"", bytearray(UPGRADE % self.path)
        self.is_open, self._is_upgraded = True, False
        self.load.sockets[self._socket.fileno()] = self
        self.load.poll.register(self._socket, select.EPOLLIN | select.EPOLLOUT)

    def close(self) -> None:
        self.load.poll.unregister(self._socket)
        del self.load.sockets[self._socket.fileno()]
        self._socket.close()
        self.is_open = self.is_ready = False

    def write(self, opcode: int, data: bytes) -> None:
        """Frames stay in order, so an acknowledgment waits behind the messages that the server has not read."""
        frame = framed(opcode, data)
        if not self._unsent:
            try:
                frame = frame[self._socket.send(frame) :]
            except OSError:
                pass  # The socket is full or broken, and `serve` handles both.
            if frame:
                self.load.poll.modify(self._socket, select.EPOLLIN | select.EPOLLOUT)
        self._unsent += frame

    def serve(self, events: int) -> None:
        try:
            if events & ~select.EPOLLOUT:
                self._receive()
            if events & select.EPOLLOUT:
                del self._unsent[: self._socket.send(self._unsent)]
                if not self._unsent:
                    self.load.poll.modify(self._socket, select.EPOLLIN)
        except BlockingIOError:
            pass
        except OSError:
            self.load.closed += 1
            self.close()

    def _receive(self) -> None:
        if not (more := self._socket.recv(65536)):
            raise ConnectionError
        data, at = self._unread + more, 0
        if not self._is_upgraded and b"\r\n\r\n" in data:
            if not data.startswith(b"HTTP/1.1 101"):
                raise ConnectionRefusedError
            self._is_upgraded, at = True, data.index(b"\r\n\r\n") + 4
            self.greet()
        while self._is_upgraded and len(data) >= at + 2:
            opcode, size, start = data[at] & 15, data[at + 1], at + 2
            if size >= 126:
                start += 2 if size == 126 else 8
                size = int.from_bytes(data[at + 2 : start])
            if len(data) < start + size:
                break
            at = start + size
            if opcode == CLOSE:
                raise ConnectionError
            if opcode == PING:
                self.write(PONG, data[start:at])
            elif opcode != PONG:
                self.read(data[start:at])
        self._unread = data[at:]
