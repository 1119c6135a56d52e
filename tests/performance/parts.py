"""Runs the benchmarks. Each part returns its *samples*: one for each round of a row and a side, with its figures."""

import json
import math
import os
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import asdict
from functools import partial
from itertools import product
from typing import Any

from tests.harness.process import cpu_seconds
from tests.harness.tools import ROOT, provided
from tests.overload.__main__ import crowd, find_capacity, lateness, overload, parse_options
from tests.overload.servers import Cluster
from tests.performance import clients, files, polls

Samples = list[dict[str, Any]]

ROUNDS = 5
STEADY_RATES, STEADY_CLIENTS, STEADY_SECONDS = (200, 2000), 200, 10


def cargo_bench(*words: str, environment: dict[str, str] | None = None) -> None:
    command = ["cargo", "bench", "--locked", "-p", "waystation-benches", "--all-features", *words]
    subprocess.run(command, cwd=ROOT, env=os.environ | (environment or {}), check=True)


def program(name: str, **variables: str) -> Samples:
    """Runs a benchmark of `benches/`."""
    with tempfile.NamedTemporaryFile("r") as figures:
        variables |= {"BINARY": str(provided("tools/binary.sh")), "BENCH_FIGURES": figures.name}
        cargo_bench("--bench", name, environment=variables)
        return [json.loads(line) for line in figures]


def in_rounds(measure: Callable[[int], files.Figures]) -> Samples:
    return [{"row": name, "figure": each} for name, rounds in measure(ROUNDS).items() for each in rounds]


def stores() -> Samples:
    """Measures a blob's life across two nodes at each steady rate, on each kind of store."""
    samples: Samples = []
    for name, rate in product(("RocksDB", "PostgreSQL"), STEADY_RATES):
        with Cluster(2, has_quota=False) as cluster:
            cluster.start_relay(provided("tools/binary.sh"), {}, on_postgres=name == "PostgreSQL")
            with closing(crowd(cluster, "relay", "blobs", range(STEADY_CLIENTS), STEADY_CLIENTS)) as load:
                load.offer(time.monotonic(), 3, rate, 0)
                nodes, first = [process.pid for process in cluster.processes], len(load.messages)
                groups = [nodes, cluster.database.process_ids() if cluster.database else []]
                before = [cpu_seconds(group) for group in groups]
                load.offer(load.offer(time.monotonic(), STEADY_SECONDS, rate, 0), 0.5, 0, 0)
                sent, deadline = load.messages[first:], time.monotonic() + 60
                # A slow machine falls behind, and the rest of its work counts too.
                while lateness(sent, 1) == math.inf:
                    assert time.monotonic() < deadline, f"blobs are missing; refusals: {load.refusals}"
                    load.offer(time.monotonic(), 0.5, 0, 0)
                node, database = ((cpu_seconds(group) - used) / len(sent) for group, used in zip(groups, before))
        times = {"median": lateness(sent, 0.5), "p99": lateness(sent, 0.99)}
        samples.append({"row": name, "rate": rate, "nodes": node, "database": database} | times)
    return samples


def overloads() -> Samples:
    samples: Samples = []
    for name, work, arguments, sides in [
        ("Blobs on RocksDB", "blobs", [], ["relay", "nats"]),
        ("Blobs on PostgreSQL", "blobs", ["--postgres"], ["relay"]),
        ("Vault requests", "requests", [], ["relay", "nats"]),
    ]:
        options = parse_options(arguments)
        capacity = find_capacity(options, "relay", work)
        for side in sides:
            result = asdict(overload(options, side, work, capacity, 5))
            samples.append({"row": name, "side": side, "capacity": capacity} | result)
    return samples


PARTS: dict[str, Callable[[], Samples]] = {
    "broker": partial(program, "broker"),
    "files": partial(in_rounds, files.measure),
    "polls": partial(polls.measure, ROUNDS),
    "rust": partial(program, "client"),
    "library": partial(in_rounds, clients.library),
    "commands": partial(in_rounds, clients.commands),
    "turn": partial(program, "turn"),
    "circuit": partial(program, "circuit"),
    "tls": partial(program, "tls"),
    "stores": stores,
    "overload": overloads,
    "growth": partial(program, "growth", GROWTH_BENCH_SHARE="0.2"),
    "failover": partial(program, "failover"),
    "distance": partial(program, "region", REGION_BENCH_PARTS="distance", REGION_BENCH_ROUNDS="3"),
    "loss": partial(program, "region", REGION_BENCH_PARTS="loss", REGION_BENCH_ROUNDS="1"),
}
