"""Runs a command beside a line that delays and loses the packets of real TCP. It needs a network namespace of its own.

Usage: lossy_line.py SECONDS_PER_ROUND_TRIP SECONDS_PER_MEGABYTE PERCENT_LOST allowed|refused COMMAND

Whoever connects to 10.78.0.2 reaches the same port at 10.78.0.1. This part of the benchmark is written in Python
because Rust needs unsafe code to create a TUN device.
"""

import fcntl
import os
import random
import select
import struct
import subprocess
import sys
import threading
import time
from collections import deque

TUNSETIFF = 0x400454CA
IFF_TUN_WITHOUT_HEADER = 0x1001


def carry(device: int, trip: float, seconds_per_byte: float, loss: float) -> None:
    """Returns packets after half a round trip. Both directions share the rate, and a queue of one round trip."""
    under_way: deque[tuple[float, bytes]] = deque()
    free_at = 0.0
    while True:
        wait = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        if select.select([device], [], [], wait)[0]:
            packet, now = os.read(device, 65536), time.monotonic()
            if packet[0] >> 4 == 4 and random.random() >= loss and free_at < now + trip:
                free_at = max(free_at, now) + len(packet) * seconds_per_byte
                # Swapping the two addresses leaves all checksums right.
                under_way.append((free_at + trip / 2, packet[:12] + packet[16:20] + packet[12:16] + packet[20:]))
        while under_way and under_way[0][0] <= time.monotonic():
            os.write(device, under_way.popleft()[1])


def main() -> int:
    trip, per_megabyte, percent, bbr, *command = sys.argv[1:]
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"line", IFF_TUN_WITHOUT_HEADER))
    # The route makes CUBIC the default whatever the host uses. With the lock, the kernel refuses any other.
    lock = {"allowed": "", "refused": "lock"}[bbr]
    setup = f"""link set lo up
        address add 10.78.0.1/32 dev line
        link set line txqueuelen 10000 up
        route add 10.78.0.2/32 dev line congctl {lock} cubic
    """
    subprocess.run(["ip", "-batch", "-"], input=setup, text=True, check=True)
    shape = (float(trip), float(per_megabyte) / 1e6, float(percent) / 100)
    threading.Thread(target=carry, args=(device, *shape), daemon=True).start()
    return subprocess.run(command, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
