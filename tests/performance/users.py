"""Compares the CPU time of `waystation admin inspect` in stores with few and with many users.

Below 17,000 users, a store is small enough to count what a user has sent at each call, so the cost grows up to there.
"""

import argparse
import hashlib
import json
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from tests.harness.database import running_database
from tests.harness.history import write_history
from tests.harness.node import Node
from tests.harness.process import cpu_seconds
from tests.harness.tools import provided
from tests.harness.until import until

STORES = ("rocksdb", "postgres")
MAX_RATIO, ROUNDS = 1.5, 5
# As in crates/history.
REAL_KEYS, BLOBS_EACH = 20_000, 3
# The share of a core below which a node and its database have finished the work that follows a start.
IDLE = 0.03

Times = dict[int, float]


def mailbox_id(number: int) -> str:
    seed = number.to_bytes(32)
    if number < REAL_KEYS:
        return Ed25519PrivateKey.from_private_bytes(seed).public_key().public_bytes_raw().hex()
    return hashlib.sha256(seed).hexdigest()


def cpu_of(work: Callable[[], object], processes: Callable[[], list[int]]) -> float:
    """Returns the CPU time that the processes use during `work`. Those of a database come and go."""

    def read() -> Times:
        times: Times = {}
        for process in processes():
            with suppress(OSError):
                times[process] = cpu_seconds([process])
        return times

    before = read()
    work()
    return sum(used - before.get(process, 0) for process, used in read().items())


def measure(store: str, users: int, calls: int) -> float:
    """Returns the median of the rounds, in CPU seconds of the node and its database for one call."""
    binary = provided("tools/binary.sh")
    with ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="waystation-users-")))
        node = Node("node", "default", folder)
        database = running.enter_context(running_database()) if store == "postgres" else None
        place = database.url if database else folder / node.name
        write_history(users, [{node.name: place}], push_service="https://push.test")
        settings = {"RELAY_MAX_STORAGE_BYTES": "100GiB"} | (database.settings if database else {})
        process = running.enter_context(node.start(binary, settings))
        node.wait_until_ready(process, 300)

        def processes() -> list[int]:
            return [process.pid, *(database.process_ids() if database else [])]

        def inspect(numbers: range) -> None:
            for number in numbers:
                command = [str(binary), "admin", "--addr", node.addresses["ADMIN"], "--json", "inspect"]
                found = json.loads(subprocess.check_output([*command, mailbox_id(number)]))
                waiting = sum(mail["blobs"] for mail in found["stores"][0]["mailboxes"])
                assert waiting == BLOBS_EACH and found["bindings"] and found["pushes"], found

        def one_round(number: int) -> float:
            until("the node is idle", lambda: cpu_of(lambda: time.sleep(2), processes) < 2 * IDLE, 1800)
            # Each user is inspected once, so that no call finds its rows in a cache because of an earlier one.
            numbers = range(number, users, max(users // calls, ROUNDS))
            return cpu_of(lambda: inspect(numbers), processes) / len(numbers)

        return median(map(one_round, range(ROUNDS)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--stores", choices=STORES, nargs="+", default=STORES)
    parser.add_argument("--users", type=int, nargs=2, default=(100_000, 1_000_000), metavar=("FEW", "MANY"))
    parser.add_argument("--calls", type=int, default=200, help="in each round")
    options = parser.parse_args()
    # An exit ends the node and its database, which the default action of the signal would leave running.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    missed = []
    for store in options.stores:
        times = []
        for users in options.users:
            times.append(measure(store, users, options.calls))
            print(f"{store}, {users:,} users: {times[-1] * 1000:.2f} ms of CPU time for a call", flush=True)
        print(f"{store}: {times[1] / times[0]:.2f} times as much", flush=True)
        if times[1] > MAX_RATIO * times[0]:
            missed.append(store)
    sys.exit(f"the cost grows with the number of users on: {', '.join(missed)}" if missed else 0)


if __name__ == "__main__":
    main()
