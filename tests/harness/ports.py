"""Free ports of loopback, for addresses that other processes must know before the one that listens has started."""

import random
import socket
from itertools import islice

# Below the range from which Linux takes the ports of outgoing connections, so that none of these is taken in between.
FIRST, LAST = 20000, 32000

# A port is unused until its node starts, and again while that node is down. A test therefore reserves it by binding the
# same number at this address, at which nobody listens. The Rust and JavaScript tests respect such reservations too.
RESERVATION_HOST = "127.255.0.1"
_reservations: list[socket.socket] = []


def free_ports(count: int) -> list[int]:
    """Returns ports that are free for TCP and UDP, and that no other call returns while this process runs."""
    candidates = random.sample(range(FIRST, LAST), LAST - FIRST)
    ports = list(islice(filter(_reserve, candidates), count))
    if len(ports) < count:
        raise RuntimeError(f"too few ports are free, or {RESERVATION_HOST} is not a loopback address")
    return ports


def _reserve(port: int) -> bool:
    reservation = socket.socket(type=socket.SOCK_DGRAM)
    try:
        reservation.bind((RESERVATION_HOST, port))
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(type=kind) as probe:
                probe.bind(("127.0.0.1", port))
    except OSError:
        reservation.close()
        return False
    _reservations.append(reservation)
    return True
