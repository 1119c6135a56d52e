"""The measurements. Each prints its figures, and leaves the first three nodes running."""

import asyncio
import itertools
import math
import os
import signal
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

from tests.harness.history import name_of, stores_of
from tests.harness.process import cpu_group, in_control_group, limit_cpu
from tests.population.cluster import FIRST_COUNT_SECONDS, Cluster, Cost
from tests.population.users import LOST, User

# Each measurement has its own users. The first ones have a routing token and a recovery proof in a history of any size.
ERASED, LEAVERS = range(300), range(300, 400)
CONNECTED, VISITORS, SENDER = range(400, 10_400), range(10_400, 19_400), 19_999
FIRST_SLEEPER, SLEEPERS = 20_000, 200_000
VISITS_PER_SECOND = 50
# The clients of a node that has ended return within this time, as they do with a random backoff.
RECONNECT_SECONDS = 10
AWAY_SECONDS, WATCH_SECONDS, PATIENCE_SECONDS = 3, 12, 60


def events(cluster: Cluster) -> dict[str, Callable[[], Awaitable[None]]]:
    node = cluster.nodes[2]

    async def restart(number: int) -> None:
        await cluster.stop(node, number)
        await asyncio.sleep(AWAY_SECONDS)
        await cluster.start(node)

    return {
        "pause": lambda: cluster.pause(node, AWAY_SECONDS),
        "restart": lambda: restart(signal.SIGTERM),
        "kill": lambda: restart(signal.SIGKILL),
        "join": lambda: cluster.start(cluster.nodes[3]),
    }


async def costs(cluster: Cluster) -> dict[str, Cost]:
    """Measures a restart and a pause without clients, each until the nodes are at rest again."""
    found = {}
    for name in ("pause", "restart"):
        before = cluster.cost()
        await events(cluster)[name]()
        await cluster.rest(FIRST_COUNT_SECONDS if name == "restart" else 0)
        found[name] = cluster.cost().since(before)
        print(f"  a {name}: {found[name]}")
    return found


async def backlogs(cluster: Cluster) -> None:
    """Measures how long visitors wait for their blobs on the ready nodes, while other users stay connected."""
    rng, visitors = Random(1), itertools.cycle(VISITORS)
    connected: set[int] = set()

    async def stay(number: int) -> None:
        while True:
            await asyncio.sleep(rng.uniform(0, RECONNECT_SECONDS * (1 if number in seen else 3)))
            user = User(number)
            seen.add(number)
            try:
                await user.visit(rng.choice(cluster.ready))
            except LOST:
                continue
            connected.add(number)
            try:
                await user.stay()
            finally:
                connected.remove(number)
                user.close()

    seen: set[int] = set()
    crowd = {number: asyncio.create_task(stay(number)) for number in CONNECTED}
    await asyncio.sleep(3 * RECONNECT_SECONDS + 5)
    for name, event in events(cluster).items():
        count, happening = len(connected), asyncio.ensure_future(event())
        meanwhile = await _visit_until(cluster, visitors, rng, happening)
        after = await _visit_until(cluster, visitors, rng, asyncio.create_task(asyncio.sleep(WATCH_SECONDS)))
        during, later = [_describe(await asyncio.gather(*visits)) for visits in (meanwhile, after)]
        print(f"  backlogs after a {name}, with {count} connected: {later}; during it: {during}")
        if name == "restart":
            # The node gets its share of the clients back, so that the next event affects as many.
            moved = rng.sample(CONNECTED, len(CONNECTED) // 3)
            for number in moved:
                crowd[number].cancel()
            await asyncio.wait([crowd[number] for number in moved])
            ready, cluster.ready = cluster.ready, [cluster.nodes[2]]
            for number in moved:
                crowd[number] = asyncio.create_task(stay(number))
            await asyncio.sleep(RECONNECT_SECONDS + 1)
            cluster.ready = ready
    for task in crowd.values():
        task.cancel()
    await asyncio.wait(crowd.values())
    await cluster.stop(cluster.nodes[3])


async def _visit_until(
    cluster: Cluster, visitors: Iterator[int], rng: Random, end: asyncio.Future[None]
) -> list[asyncio.Task[float]]:
    async def visit(number: int, begun: float) -> float:
        user = User(number)
        while time.monotonic() < begun + PATIENCE_SECONDS:
            with suppress(*LOST):
                async with asyncio.timeout(PATIENCE_SECONDS):
                    await user.visit(rng.choice(cluster.ready))
                    await user.receive([store for store in stores_of(number, cluster.stores) if cluster.is_up(store)])
                user.close()
                return time.monotonic() - begun
            # The node has ended, or is overloaded and has refused the user.
            user = User(number)
            await asyncio.sleep(1)
        return math.inf

    visits, due = [], time.monotonic()
    while not end.done():
        due += 1 / VISITS_PER_SECOND
        if due > time.monotonic():
            await asyncio.sleep(due - time.monotonic())
        visits.append(asyncio.create_task(visit(next(visitors), due)))
    await end
    return visits


def _describe(waits: list[float]) -> str:
    times = sorted(waits)
    return f"99 % of {len(times)} within {times[math.ceil(len(times) * 0.99) - 1]:.2f} s, all within {times[-1]:.2f} s"


async def purges(cluster: Cluster) -> None:
    """Purges or erases users while a node is down, which then starts with a tenth of a core and serves them."""
    home, node = cluster.nodes[0], cluster.nodes[2]
    sender = User(SENDER)
    await sender.visit(node)
    await sender.write_to_all([name_of(number) for number in LEAVERS])
    sender.close()
    await cluster.stop(node)

    async def visit(number: int) -> int:
        user = User(number)
        while True:
            # An overloaded node refuses a user, or leaves the backlog incomplete.
            with suppress(*LOST):
                await user.visit(node)
                if await user.catches_up():
                    user.close()
                    return user.blobs
            user.close()
            await asyncio.sleep(1)

    for number in LEAVERS[::2]:
        await (user := User(number)).visit(home)
        await user.purge()
        user.close()
    for number in LEAVERS[1::2]:
        await _erase(cluster, number)
    with cpu_group("population") as group:
        limit_cpu(group, 100)
        try:
            await cluster.start(node, in_control_group(group))
            begun = time.monotonic()
            blobs = sum(await asyncio.wait_for(asyncio.gather(*map(visit, LEAVERS)), 10 * PATIENCE_SECONDS))
            print(f"  {blobs} purged or erased blobs for {len(LEAVERS)} users, in {time.monotonic() - begun:.1f} s")
        finally:
            await cluster.stop(node, signal.SIGKILL) if node in cluster.ready else cluster.kill_all()
    await cluster.start(node)
    await cluster.rest(FIRST_COUNT_SECONDS)


async def erasures(cluster: Cluster) -> float:
    """Returns the CPU time of one erasure in all nodes and their database, beyond what they take at rest."""
    begun, before = time.monotonic(), cluster.cpu_seconds()
    for number in ERASED:
        if code := await _erase(cluster, number):
            raise RuntimeError(f"an erasure has ended with {code}")
    busy = cluster.cpu_seconds()
    await asyncio.sleep(time.monotonic() - begun)
    seconds = (2 * busy - before - cluster.cpu_seconds()) / len(ERASED)
    print(f"  an erasure: {seconds * 1000:.1f} CPU ms")
    return seconds


async def _erase(cluster: Cluster, user: int) -> int:
    command: list[str | Path] = [cluster.binary, "admin", "erase", name_of(user)]
    environment = os.environ | {"RELAY_ADMIN_ADDR": cluster.nodes[0].addresses["ADMIN"]}
    quiet = subprocess.DEVNULL
    return await (await asyncio.create_subprocess_exec(*command, env=environment, stdout=quiet, stderr=quiet)).wait()


async def pushes(cluster: Cluster, users: int) -> None:
    """One sender stores a blob for each sleeping user as fast as it may, with a connection to each node."""
    sleepers, begun = range(FIRST_SLEEPER, min(users, FIRST_SLEEPER + SLEEPERS)), time.monotonic()

    async def write(at: int) -> int:
        sender, names = User(SENDER), [name_of(number) for number in sleepers[at::3]]
        await sender.visit(cluster.nodes[at])
        return sum([await sender.write_to_all(names[first : first + 64]) for first in range(0, len(names), 64)])

    refusals, count = sum(await asyncio.gather(*map(write, range(3)))), -1
    written = time.monotonic() - begun
    while count < (count := len(cluster.push_service.woken.intersection(sleepers))) < len(sleepers):
        await asyncio.sleep(WATCH_SECONDS)
    took = f"{time.monotonic() - begun:.0f} s; the sender took {written:.0f} s, and was refused {refusals} times"
    print(f"  {count:,} of {len(sleepers):,} devices were woken within {took}")
