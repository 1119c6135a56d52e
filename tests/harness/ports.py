"""Free ports of loopback, for addresses that other processes must know before the one that listens has started."""

import random
import socket
from contextlib import ExitStack

# Below the range from which Linux takes the ports of outgoing connections, so that none of these is taken in between.
FIRST, LAST = 20000, 32000


def free_ports(count: int) -> list[int]:
    """Returns ports that are free for TCP and UDP, each another."""
    with ExitStack() as held:
        candidates = iter(random.sample(range(FIRST, LAST), LAST - FIRST))
        ports: list[int] = []
        while len(ports) < count:
            port = next(candidates)
            if _hold(held, port):
                ports.append(port)
        return ports


def _hold(held: ExitStack, port: int) -> bool:
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        try:
            held.enter_context(socket.socket(socket.AF_INET, kind)).bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
