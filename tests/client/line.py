"""A slow line to a node. All its connections share one unbounded queue in each direction, as behind a cheap router."""

import asyncio
import socket
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from tests.harness.node import Node

BYTES_PER_SECOND = 1_250_000
ONE_WAY_SECONDS = 0.025
PIECE_BYTES = 16_384


class _Direction:
    def __init__(self) -> None:
        self._free_at = 0.0

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        with closing(writer), suppress(ConnectionError):
            while piece := await reader.read(PIECE_BYTES):
                self._free_at = max(self._free_at, loop.time()) + len(piece) / BYTES_PER_SECOND
                loop.call_at(self._free_at + ONE_WAY_SECONDS, writer.write, piece)


@contextmanager
def slow_line(node: Node) -> Iterator[str]:
    """Yields the URL at which the node is reached with 10 Mbit/s and a round trip of 50 ms."""
    up, down, ended = _Direction(), _Direction(), threading.Event()
    listener = socket.create_server(("127.0.0.1", 0))
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    async def forward(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        from_node, to_node = await asyncio.open_connection(*node.addresses["LISTEN"].split(":"))
        await asyncio.gather(up.carry(from_client, to_node), down.carry(from_node, to_client))

    async def serve() -> None:
        async with await asyncio.start_server(forward, sock=listener):
            while not ended.is_set():
                await asyncio.sleep(0.1)

    threading.Thread(target=asyncio.run, args=[serve()], daemon=True).start()
    try:
        yield f"ws://127.0.0.1:{listener.getsockname()[1]}"
    finally:
        ended.set()
