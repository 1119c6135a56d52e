"""TURN clients of aioice call each other, over UDP and TLS. The latency is a round trip through both allocations."""

import asyncio
import itertools
import secrets
from collections.abc import Awaitable
from contextlib import ExitStack, suppress
from functools import partial

from aioice import stun, turn

from tests.harness.node import turn_credentials
from tests.soak.nodes import TlsNode
from tests.soak.traffic.visits import TIMEOUT_SECONDS, Resident, Traffic, Visits

DATAGRAM_BYTES = 160
CREDENTIALS_SECONDS = 30 * 86400
# These have no common divisor, so clients of both transports vanish.
TLS_EVERY, VANISH_EVERY = 3, 7


class Phone(asyncio.DatagramProtocol):
    """A new user with one allocation."""

    client: turn.TurnClientProtocol
    address: tuple[str, int]

    def __init__(self) -> None:
        self._expected = b""
        self._has_arrived = asyncio.Event()

    async def connect_by_udp(self, node: TlsNode) -> None:
        server = ("127.0.0.1", node.turn_port)
        client = partial(turn.TurnClientUdpProtocol, server, *_new_user())
        _, self.client = await asyncio.get_running_loop().create_datagram_endpoint(client, remote_addr=server)

    async def connect_by_tls(self, node: TlsNode) -> None:
        server = ("127.0.0.1", node.tls_port)
        client = partial(turn.TurnClientTcpProtocol, server, *_new_user())
        _, self.client = await asyncio.get_running_loop().create_connection(client, *server, ssl=node.trust)

    async def allocate(self) -> None:
        self.client.receiver = self
        self.address = await self.client.connect()

    async def round_trip(self, other: "Phone") -> None:
        if self.address not in other.client.peer_to_channel:
            # Aioice binds a channel when it first sends, and without one the other allocation admits nothing.
            await other.client.send_data(b"ring", self.address)
        for source, target in ((self, other), (other, self)):
            target._expected = secrets.token_bytes(DATAGRAM_BYTES)
            target._has_arrived.clear()
            await source.client.send_data(target._expected, target.address)
            await target._has_arrived.wait()

    def datagram_received(self, data: bytes, addr: object) -> None:
        if data == self._expected:
            self._has_arrived.set()

    def vanish(self) -> None:
        """Over UDP the node notices nothing, and keeps the allocation until it expires."""
        if self.client.refresh_task:
            self.client.refresh_task.cancel()
        self.client.transport.abort()


class CallVisits(Visits[Phone, Phone]):
    service = "turn"
    exchanges_per_second = 1.5
    exchanges_per_visit = 12

    def __init__(self, traffic: Traffic, resident: Resident) -> None:
        super().__init__(traffic, resident)
        self._runner = asyncio.Runner()
        self._arrivals = itertools.count(1)

    def sender(self, node: TlsNode, stay: ExitStack) -> Phone:
        number, phone = next(self._arrivals), Phone()
        self._wait(phone.connect_by_udp(node) if number % TLS_EVERY else phone.connect_by_tls(node))
        stay.callback(self._hang_up if number % VANISH_EVERY else Phone.vanish, phone)
        self._wait(phone.allocate())
        return phone

    receiver = sender

    def exchange(self, sender: Phone, receiver: Phone) -> None:
        self._wait(sender.round_trip(receiver))

    def keep_alive(self, resident: Phone) -> None:
        if resident.client.transport.is_closing():
            raise RuntimeError("the steady node has not refreshed the allocation of an active TURN client")
        # The resident would run out of channel numbers after some hours. The first ones have long expired by then.
        if resident.client.channel_number > turn.CHANNEL_NUMBER_MAX:
            resident.client.channel_number = min(resident.client.channel_to_peer)
            resident.client.peer_to_channel.clear()

    def close(self) -> None:
        self._runner.close()

    def _hang_up(self, phone: Phone) -> None:
        # A node that has restarted has no allocation left to delete.
        with suppress(OSError):
            self._wait(phone.client.delete())

    def _wait(self, step: Awaitable[None]) -> None:
        try:
            self._runner.run(asyncio.wait_for(step, TIMEOUT_SECONDS))
        except stun.TransactionError as error:
            raise ConnectionError(str(error)) from error


def _new_user() -> tuple[str, str, int, int]:
    """Returns the arguments that aioice's clients take after the server."""
    username, password = turn_credentials(secrets.token_hex(8), CREDENTIALS_SECONDS)
    return username, password, turn.DEFAULT_ALLOCATION_LIFETIME, turn.DEFAULT_CHANNEL_REFRESH_TIME
