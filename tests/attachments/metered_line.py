"""A device's line to the nodes, which counts its bytes and may be slow."""

import asyncio
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

from tests.harness.node import Node

PIECE_BYTES = 65_536


@dataclass
class Direction:
    """One direction of a line. With a rate, all connections share one unbounded queue, as behind a cheap router."""

    bytes_per_second: int | None
    carried: int = 0
    # Each fault happens when so many bytes have been carried.
    faults: list[tuple[int, Callable[[], None]]] = field(default_factory=list)
    _free_at: float = 0

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        with closing(writer), suppress(OSError):
            while piece := await reader.read(PIECE_BYTES):
                self.carried += len(piece)
                if self.faults and self.carried >= self.faults[0][0]:
                    self.faults.pop(0)[1]()
                if self.bytes_per_second:
                    self._free_at = max(self._free_at, loop.time()) + len(piece) / self.bytes_per_second
                    loop.call_at(self._free_at, writer.write, piece)
                else:
                    writer.write(piece)
                    await writer.drain()
            await asyncio.sleep(self._free_at - loop.time())


@dataclass
class Line:
    urls: str
    up: Direction
    down: Direction


@contextmanager
def line_to(nodes: list[Node], bytes_per_second: int | None = None) -> Iterator[Line]:
    """Yields a line with one URL for each node."""
    listeners, ended = [socket.create_server(("127.0.0.1", 0)) for _ in nodes], threading.Event()
    urls = ",".join(f"ws://127.0.0.1:{listener.getsockname()[1]}" for listener in listeners)
    line = Line(urls, Direction(bytes_per_second), Direction(bytes_per_second))

    async def forward(node: Node, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        with closing(to_client), suppress(OSError, asyncio.CancelledError):
            to_client.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            from_node, to_node = await asyncio.open_connection(*node.addresses["LISTEN"].split(":"))
            await asyncio.gather(line.up.carry(from_client, to_node), line.down.carry(from_node, to_client))

    async def serve() -> None:
        servers = [await asyncio.start_server(partial(forward, to), sock=at) for to, at in zip(nodes, listeners)]
        await asyncio.to_thread(ended.wait)
        for server in servers:
            server.close()

    threading.Thread(target=asyncio.run, args=[serve()]).start()
    try:
        yield line
    finally:
        ended.set()
