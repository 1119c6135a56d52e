"""The program that delays the packets between regions, because many kernels lack netem.

It reads packets from the TUN device that its argument specifies, and writes each back when it has crossed its line.
Each row of its input is a JSON object with the region of each address and the shape of each line, and is confirmed
with a row of output. The program ends with its input.
"""

import fcntl
import heapq
import json
import os
import random
import select
import socket
import struct
import sys
import time
from collections import defaultdict

# These are from linux/if_tun.h.
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
# A line drops the packets that would wait longer for their turn, as a router with a large buffer does.
QUEUE_SECONDS = 1.0


class Router:
    def __init__(self) -> None:
        self._region_of: dict[bytes, str] = {}
        self._shapes: dict[frozenset[str], tuple[float, float]] = {}
        # Each direction of a line sends one packet at a time, whichever connection that belongs to.
        self._busy_until: dict[tuple[str, str], float] = defaultdict(float)
        self._under_way: list[tuple[float, bytes]] = []
        self._loss, self._rng = 0.0, random.Random(0)

    def configure(self, regions: dict[str, str], lines: list[tuple[list[str], float, float]], loss: float = 0) -> None:
        """A line has its two regions, the seconds of a round trip, and the Mbit/s of each direction.

        All lines lose `loss` percent of their packets.
        """
        self._loss = loss
        self._region_of = {socket.inet_aton(ip): region for ip, region in regions.items()}
        self._shapes = {frozenset(ends): (round_trip, mbit) for ends, round_trip, mbit in lines}

    def send(self, packet: bytes, now: float) -> None:
        """Puts an IPv4 packet on its line, or drops it."""
        direction = self._region_of.get(packet[12:16], ""), self._region_of.get(packet[16:20], "")
        shape = self._shapes.get(frozenset(direction))
        if shape is None or self._busy_until[direction] > now + QUEUE_SECONDS:
            return
        round_trip, mbit = shape
        sent = self._busy_until[direction] = max(now, self._busy_until[direction]) + len(packet) * 8e-6 / mbit
        if self._rng.random() * 100 >= self._loss:
            heapq.heappush(self._under_way, (sent + round_trip / 2, packet))

    def take_arrived(self, now: float) -> list[bytes]:
        packets = []
        while self._under_way and self._under_way[0][0] <= now:
            packets.append(heapq.heappop(self._under_way)[1])
        return packets

    def seconds_to_next_arrival(self, now: float) -> float | None:
        return max(0, self._under_way[0][0] - now) if self._under_way else None


def serve(device_name: str) -> None:
    router, device, orders = Router(), os.open("/dev/net/tun", os.O_RDWR), sys.stdin.fileno()
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", device_name.encode(), IFF_TUN | IFF_NO_PI))
    while True:
        readable, _, _ = select.select([device, orders], [], [], router.seconds_to_next_arrival(time.monotonic()))
        if orders in readable:
            if not (row := sys.stdin.readline()):
                return
            router.configure(**json.loads(row))
            print("configured", flush=True)
        if device in readable:
            router.send(os.read(device, 1 << 16), time.monotonic())
        for packet in router.take_arrived(time.monotonic()):
            os.write(device, packet)


if __name__ == "__main__":
    serve(sys.argv[1])
