"""Three nodes whose stores have a history, and what they cost."""

import asyncio
import os
import re
import secrets
import signal
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from tests.harness.database import running_database
from tests.harness.history import write_history
from tests.harness.node import Node
from tests.harness.process import Process
from tests.population.users import PushService

SETUPS = ("rocksdb", "postgres", "regions")
REST_SECONDS = 1800
# A node counts its records and begins its first hourly sweeps these times after its start.
FIRST_COUNT_SECONDS, FIRST_SWEEP_SECONDS = 30, 300
SETTINGS = {
    "RELAY_MEMORY_BYTES": "256MiB",
    "RELAY_MAX_STORAGE_BYTES": "16GiB",
    "RELAY_IDLE_TIMEOUT_MS": "3600000",
    # This is for the one sender who writes to everybody.
    "RELAY_RATE_LIMIT": "10000000",
    "RELAY_P2P_ENABLED": "false",
    "RELAY_TURN_ENABLED": "false",
}


class Cost(NamedTuple):
    frames: float
    seconds: float

    def since(self, before: "Cost") -> "Cost":
        return Cost(self.frames - before.frames, self.seconds - before.seconds)

    def __str__(self) -> str:
        return f"{self.frames:,.0f} frames and {self.seconds:.1f} CPU seconds"


class Cluster(ExitStack):
    """In the set-up `regions`, the second node is a region of its own. The fourth node has an empty store."""

    def __init__(self, setup: str, folder: Path, binary: Path) -> None:
        super().__init__()
        self.binary, self.folder, self.push_service = binary, folder, PushService(folder)
        regions = ["eu", "us" if setup == "regions" else "eu", "eu", "eu"]
        self.nodes = [Node(f"n{number}", region, folder) for number, region in enumerate(regions)]
        self.database = self.enter_context(running_database()) if setup == "postgres" else None
        self.stores = 1 if self.database else 3
        self.processes: dict[Node, Process] = {}
        self.ready: list[Node] = []
        self.peak_mib = 0
        self._secret, self._ended = secrets.token_hex(32), Cost(0, 0)
        self.callback(self.kill_all)

    def write_history(self, users: int, **options: object) -> None:
        places = {node: self.folder / node.name for node in self.nodes[:3]}
        # The stores are numbered in this order.
        self._places = sorted(places, key=lambda node: node.region)
        regions = sorted({node.region for node in places})
        clusters = [{node.name: place for node, place in places.items() if node.region == name} for name in regions]
        databases = [{"n0": self.database.url}] if self.database else None
        write_history(users, databases or clusters, push_service=self.push_service.url, **options)
        if self.database:
            self.database.execute("VACUUM ANALYZE;")

    def is_up(self, store: int) -> bool:
        return bool(self.database) or self._places[store] in self.ready

    async def start(self, node: Node, prefix: Sequence[str] = ()) -> None:
        seeds = [other.addresses["GOSSIP"] for other in self.nodes[:3] if other.region == node.region]
        settings = {"RELAY_CLUSTER_SECRET": self._secret + node.region, "RELAY_CLUSTER_SEEDS": ",".join(seeds)}
        if peer := next((other for other in self.nodes if other.region != node.region), None):
            settings |= {"RELAY_FEDERATION_ENABLED": "true", "RELAY_FEDERATION_SECRET": self._secret}
            settings["RELAY_FEDERATION_PEERS"] = f"https://{peer.addresses['FEDERATION']}"
        settings |= self.database.settings if self.database else {}
        self.processes[node] = node.start(self.binary, SETTINGS | self.push_service.settings | settings, prefix)
        await asyncio.to_thread(node.wait_until_ready, self.processes[node], 300)
        self.ready.append(node)

    async def start_all(self) -> None:
        await asyncio.gather(*map(self.start, self.nodes[:3]))
        begun = time.monotonic()
        await self.rest(FIRST_COUNT_SECONDS)
        # With large stores, the sweeps would fall into one of the measurements.
        if (took := time.monotonic() - begun) > FIRST_SWEEP_SECONDS / 3:
            await self.rest(FIRST_SWEEP_SECONDS - took)

    async def stop(self, node: Node, number: int = signal.SIGTERM) -> None:
        self.ready.remove(node)
        process = self.processes.pop(node)
        self._note_memory([process])
        frames = _frames([node])
        process.signal(number)
        # This leaves the process unreaped, so that its CPU time can still be read.
        await asyncio.to_thread(os.waitid, os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        self._ended = Cost(self._ended.frames + frames, self._ended.seconds + _seconds([process.pid]))
        process.kill()

    async def pause(self, node: Node, seconds: float) -> None:
        self.ready.remove(node)
        self.processes[node].signal(signal.SIGSTOP)
        await asyncio.sleep(seconds)
        self.processes[node].signal(signal.SIGCONT)
        self.ready.append(node)

    def kill_all(self) -> None:
        self._note_memory(self.processes.values())
        self.ready.clear()
        while self.processes:
            self.processes.popitem()[1].kill()

    def cost(self) -> Cost:
        """All that the nodes and their database have taken so far."""
        return Cost(self._ended.frames + _frames(self.processes), self._ended.seconds + self.cpu_seconds())

    def cpu_seconds(self) -> float:
        servers = self.database.process_ids() if self.database else []
        return _seconds([*servers, *(process.pid for process in self.processes.values())])

    async def rest(self, at_least: float = 0) -> None:
        """Waits until the nodes are settled, and have hardly talked or worked for three seconds."""
        await asyncio.sleep(at_least)
        deadline = time.monotonic() + REST_SECONDS
        while time.monotonic() < deadline:
            before = self.cost()
            await asyncio.sleep(3)
            frames, seconds = self.cost().since(before)
            unsettled = sum(node.metric("waystation_cluster_unsettled_nodes") for node in self.processes)
            if frames < 100 and seconds < 0.3 and not unsettled:
                return
        raise TimeoutError(f"the nodes have not come to rest in {REST_SECONDS} s")

    def _note_memory(self, processes: Iterable[Process]) -> None:
        for process in processes:
            if peak := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                self.peak_mib = max(self.peak_mib, int(peak[1]) >> 10)


def _frames(nodes: Iterable[Node]) -> float:
    return sum(node.metric("waystation_link_frames_sent_total") for node in nodes)


def _seconds(pids: Iterable[int]) -> float:
    """The CPU time of these processes and of their children that have ended, by proc(5)."""
    ticks = 0
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):
            ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")
