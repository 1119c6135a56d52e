"""Measures what an open console costs its node, and the console's own memory.

usage: scripts/python.sh -m tests.console.cost [--nodes N] [--seconds N]

Three tabs ask as the page does, each with the details of the console's node open. The exit code is 1 if the node needs
1% of a core more than without them, or if the console's memory grows once its history is full.
"""

import argparse
import json
import re
import signal
import sys
import tempfile
import threading
import time
from pathlib import Path

from tests.console.cluster import Cluster, running_cluster
from tests.harness import loopback
from tests.harness.tools import provided
from tests.harness.until import until

TABS = 3
DETAILS_SECONDS = 5
HISTORY_SECONDS = 300
# Gossip is quicker for a while after a node has joined.
SETTLING_SECONDS = 15
IDLE_SECONDS = 30
MAX_PERCENT = 1
MAX_GROWTH_KIB = 1024


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("--nodes", type=int, default=3, help="the size of the cluster")
    parser.add_argument("--seconds", type=int, default=2 * HISTORY_SECONDS, help="how long the console is open")
    arguments = parser.parse_args()
    # By default the signal would end this process and leave those that it has started.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with (
        tempfile.TemporaryDirectory(prefix="waystation-console-") as folder,
        running_cluster(provided("tools/binary.sh"), Path(folder), arguments.nodes) as cluster,
    ):
        return 0 if _measure(cluster, arguments.seconds) else 1


def _measure(cluster: Cluster, seconds: int) -> bool:
    first = cluster.nodes[0]
    until("all nodes are linked", lambda: first.metric("waystation_links_up") == len(cluster.nodes) - 1)
    node, console = cluster.processes[first].pid, cluster.start_console().pid
    time.sleep(SETTLING_SECONDS)
    idle = _percent(node, IDLE_SECONDS)
    closed = threading.Event()
    tabs = [threading.Thread(target=_tab, args=(cluster, closed), daemon=True) for _ in range(TABS)]
    for tab in tabs:
        tab.start()
    steps = [(_percent(node, seconds / 10), _resident_kib(console)) for _ in range(10)]
    assert all(tab.is_alive() for tab in tabs), "a tab has failed"
    closed.set()
    for tab in tabs:
        tab.join()

    cost = sum(percent for percent, _ in steps) / len(steps) - idle
    print(f"a node of {len(cluster.nodes)} uses {idle:.2f}% of a core, and {cost:.2f}% more with {TABS} open tabs")
    print(f"the console's memory in KiB, every {seconds / 10:g} s:", *(kib for _, kib in steps))
    full = [kib for step, (_, kib) in enumerate(steps, 1) if step * seconds / 10 >= HISTORY_SECONDS]
    if len(full) < 2:
        print(f"its history is full only after {HISTORY_SECONDS} s, so growth is not judged")
    return cost < MAX_PERCENT and (len(full) < 2 or full[-1] - full[0] < MAX_GROWTH_KIB)


def _tab(cluster: Cluster, closed: threading.Event) -> None:
    after, described = 0, 0.0
    while not closed.is_set():
        reading = json.loads(loopback.get(cluster.console_address, f"/api/cluster?after={after}"))
        assert reading["cluster"]["away"] is None, reading["cluster"]["away"]
        after = max((point["at_ms"] for point in reading["points"]), default=after)
        if time.monotonic() - described >= DETAILS_SECONDS:
            loopback.get(cluster.console_address, f"/api/node?id={cluster.nodes[0].name}")
            described = time.monotonic()


def _percent(pid: int, seconds: float) -> float:
    """The share of a core that a process uses in the next seconds."""
    # Linux derives the id of a process's CPU clock from its id, as clock_getcpuclockid(3) does.
    clock = (~pid << 3) | 2
    before = time.clock_gettime(clock)
    time.sleep(seconds)
    return (time.clock_gettime(clock) - before) / seconds * 100


def _resident_kib(pid: int) -> int:
    """Without the pages of the binary, which Linux drops and reads again as it likes."""
    return int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1])


if __name__ == "__main__":
    sys.exit(main())
