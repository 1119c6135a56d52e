"""Nodes that clients connect to, as a load balancer would choose them."""

import asyncio
import itertools
import ssl

from websockets.asyncio.client import connect
from websockets.exceptions import WebSocketException

RETRY_SECONDS = 0.2
OPEN_SECONDS = 5
CLOSE_SECONDS = 1


class Nodes:
    """Sends each new connection to the next node that is in service.

    `addresses` returns the `host:port` of those that are, at this moment.
    """

    def __init__(self, addresses):
        self.addresses = addresses
        self.turns = itertools.count()

    async def connect(self, path):
        """Opens a WebSocket to whichever node takes it first."""
        while True:
            addresses = self.addresses()
            if addresses:
                address = addresses[next(self.turns) % len(addresses)]
                try:
                    return await connect(f"ws://{address}{path}", proxy=None, open_timeout=OPEN_SECONDS,
                                         close_timeout=CLOSE_SECONDS)
                except (OSError, WebSocketException):
                    pass
            await asyncio.sleep(RETRY_SECONDS)


def fixed(*addresses):
    """Nodes that are always offered, whether they answer or not."""
    return Nodes(lambda: addresses)


class OverTls:
    """Connects to `host` under the name `localhost`, and trusts the authority in this file."""

    def __init__(self, host, port, authority):
        self.host, self.port = host, port
        self.trusted = ssl.create_default_context(cafile=authority)

    async def connect(self, path):
        """Opens a WebSocket."""
        return await connect(f"wss://localhost:{self.port}{path}", host=self.host, ssl=self.trusted, proxy=None)
