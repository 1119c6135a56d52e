"""The names of vault and mailbox clients, and their ways to leave."""

import itertools
import select
import struct
from collections import deque

from tests.nemesis.clients.keys import Key
from tests.nemesis.clients.websocket import CLOSE, WebSocket
from tests.soak.traffic.visits import Receiver, Resident, Sender, Traffic, Visits

NORMAL_CLOSURE = struct.pack("!H", 1000)
RETURNING_KEYS = 50
NEW_KEY_EVERY = 3
# A node that never closes silent connections has exceeded its budget of open files long before this.
MAX_SILENT = 100


class SocketVisits(Visits[Sender, Receiver]):
    def __init__(self, traffic: Traffic, resident: Resident) -> None:
        super().__init__(traffic, resident)
        self._keys: deque[Key] = deque(maxlen=RETURNING_KEYS)
        self._arrivals = itertools.count()
        # The length is odd, so that senders and receivers at all nodes leave in each way.
        self._departures = itertools.cycle([self._say_goodbye] * 6 + [WebSocket.close] * 2 + [self._fall_silent])
        self._silent: list[WebSocket] = []

    def next_key(self) -> Key:
        """Returns the key of a client who comes back, or a new one, which the cluster will bind for ever."""
        if next(self._arrivals) % NEW_KEY_EVERY:
            return self.random.choice(self._keys)
        self._keys.append(Key())
        self.traffic.tally.bound_name()
        return self._keys[-1]

    def leave(self, client: WebSocket) -> None:
        next(self._departures)(client)

    def keep_alive(self, resident: Sender | Receiver) -> None:
        if isinstance(resident, WebSocket) and resident.has_ended:
            raise RuntimeError(f"the steady node has closed the connection of an active {self.service} client")

    def close(self) -> None:
        for client in self._silent:
            client.close()

    def _say_goodbye(self, client: WebSocket) -> None:
        client.send(CLOSE, NORMAL_CLOSURE)
        client.close()

    def _fall_silent(self, client: WebSocket) -> None:
        """Neither reads nor writes again, and leaves it to the node to end the connection."""
        self._silent.append(client)
        for silent in self._silent[:]:
            if _is_closed_by_node(silent) or len(self._silent) > MAX_SILENT:
                self._silent.remove(silent)
                silent.close()


def _is_closed_by_node(client: WebSocket) -> bool:
    poll = select.poll()
    poll.register(client, select.POLLRDHUP)
    return bool(poll.poll(0))
