"""The state of the nodes themselves after the faults. Whatever is wrong goes into the history."""

import json
import os
import time
from pathlib import Path
from typing import NamedTuple

from tests.nemesis.checks.nodes import listed_in

WHOLE_SECONDS = 30
# After this long, the output shows what each node still lacks.
PROMPT_SECONDS = 10
MIB = 1 << 20


class Usage(NamedTuple):
    """The bytes that a node sends and the CPU time that it takes in a second, and the memory of the largest."""

    sent: int
    cpu: float
    mib: float
    growth_mib: float

    def is_busier_than(self, before):
        return self.sent > 3 * before.sent + 2000 or self.cpu > 3 * before.cpu + 0.02

    def is_growing(self):
        return self.growth_mib > 4


def measure_usage(nodes, seconds):
    before = [_counters(node) for node in nodes]
    time.sleep(seconds)
    after = [_counters(node) for node in nodes]
    changes = [[new - old for old, new in zip(*pair, strict=True)] for pair in zip(before, after, strict=True)]
    sent, cpu, growth = zip(*changes, strict=True)
    node_seconds, largest = seconds * len(nodes), max(mib for _, _, mib in after)
    return Usage(
        round(sum(sent) / node_seconds), round(sum(cpu) / node_seconds, 4), round(largest), round(max(growth), 1)
    )


def _counters(node):
    """The bytes sent, the seconds of CPU time, and the resident memory in MiB, by proc(5)."""
    process = Path(f"/proc/{node.process.pid}")
    interface = next(line for line in (process / "net/dev").read_text().splitlines() if "eth0" in line)
    fields = (process / "stat").read_text().rpartition(")")[2].split()
    cpu = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return int(interface.partition(":")[2].split()[8]), cpu, int(fields[21]) * os.sysconf("SC_PAGESIZE") / MIB


def heal(testbed):
    """Starts the nodes that have ended, and waits until the cluster is whole."""
    history = testbed.history
    for node in _ended_nodes(testbed):
        testbed.start(node)
    history.note("healed")
    deadline = time.monotonic() + WHOLE_SECONDS
    if not testbed.becomes_whole(PROMPT_SECONDS):
        history.say(f"not whole yet: {testbed.describe_views()}")
    if testbed.becomes_whole(deadline - time.monotonic()):
        history.say("all nodes are linked again")
    else:
        history.trouble(f"the cluster is not whole {WHOLE_SECONDS} s after healing", testbed.describe_views())


def check_moves(testbed):
    """A run with small stores proves nothing unless blobs have moved. A node counts its moves since its last start."""
    moves = sum(node.series().get("waystation_offload_blobs_rebalanced_total", 0) for node in testbed.nodes)
    testbed.history.say(f"at least {moves:.0f} blobs have moved between nodes")
    if not moves:
        testbed.history.trouble("the run did too little to mean anything", "no blob has moved")


def check_at_rest(testbed, before=None):
    """Checks nodes that have no clients any more. `before` is their usage before the faults, to compare with."""
    ended = _ended_nodes(testbed)
    nodes = [node for node in testbed.nodes if node not in ended]
    if nodes and before:
        _check_usage(testbed.history, nodes, before)
    for node in nodes:
        _record_problems(testbed.history, node)
    for node in testbed.all_nodes_ever:
        for line in node.output().splitlines():
            if "panicked" in line:
                testbed.history.trouble("a node panicked", f"{node}: {line}")


def _ended_nodes(testbed):
    ended = [node for node in testbed.nodes if not node.runs()]
    for node in ended:
        what = f"{node}: exit code {node.process.exit_code}, {node.output()[-300:]}"
        testbed.history.trouble("a node ended by itself", what)
    return ended


def _check_usage(history, nodes, before):
    after = measure_usage(nodes, 5)
    if after.is_busier_than(before) or after.is_growing():
        # Retries and compactions may still be under way.
        time.sleep(20)
        after = measure_usage(nodes, 10)
    comparison = f"{before} before, {after} after"
    history.say(f"at rest: {comparison}")
    if after.is_busier_than(before):
        history.trouble("the cluster does not come to rest", comparison)
    if after.is_growing() or after.mib > 2 * before.mib + 50:
        history.trouble("memory grows", comparison)


def _record_problems(history, node):
    code, text = node.admin("--json", "status")
    if code:
        history.trouble("a node gives no status after healing", f"{node}: {text[-300:]}")
        return
    for problem in listed_in(json.loads(text)):
        history.note("problem", node=node.name, problem=problem)
