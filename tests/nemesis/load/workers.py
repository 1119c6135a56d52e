"""The threads of the clients. An exception other than `OSError` reaches `threading.excepthook`."""

import itertools
import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

# Receivers get this long for the last blobs and responses.
DRAIN_SECONDS = 4
JOIN_SECONDS = 60
JOBS_AT_ONCE = 8

_numbers = itertools.count(1)


def unique_number():
    return next(_numbers)


class Workers:
    """Clients begin nothing new once `is_sending` is false, and close their connections once `is_running` is."""

    def __init__(self, seed):
        self.is_sending = self.is_running = True
        self._seed = seed
        self._threads = []

    def may_stay(self, until: float) -> bool:
        """Whether a receiver keeps its connection. None moves on while the last blobs and responses are under way."""
        return self.is_running and (time.monotonic() < until or not self.is_sending)

    def once(self, job, *arguments):
        thread = threading.Thread(target=job, args=arguments, daemon=True)
        thread.start()
        self._threads.append(thread)

    def each(self, job: Callable[..., None], calls: list[tuple[object, ...]]) -> None:
        """Calls `job` with each list of arguments, a few at a time, and waits for all."""
        with ThreadPoolExecutor(JOBS_AT_ONCE) as pool:
            list(pool.map(lambda arguments: job(*arguments), calls))

    def while_sending(self, job, *arguments):
        self.repeat(lambda: self.is_sending, job, *arguments)

    def while_running(self, job, *arguments):
        self.repeat(lambda: self.is_running, job, *arguments)

    def repeat(self, condition, job, *arguments):
        """Calls `job(rng, *arguments)` again and again in a thread of its own. Nodes are expected to be unreachable."""
        rng = random.Random(f"{self._seed} {len(self._threads)}")

        def work():
            while self.is_running and condition():
                with suppress(OSError):
                    job(rng, *arguments)
                time.sleep(rng.uniform(0.1, 0.2))

        self.once(work)

    def stop(self):
        self.is_sending = False
        time.sleep(DRAIN_SECONDS)
        self.is_running = False
        for thread in self._threads:
            thread.join(JOIN_SECONDS)
