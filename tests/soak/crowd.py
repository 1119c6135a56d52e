"""Puts a crowd of phones, peers and callers on a node with default settings and a real memory limit. See README.md."""

import argparse
import asyncio
import fcntl
import os
import re
import resource
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.certificates import Authority
from tests.harness.process import in_control_group
from tests.harness.tools import provided
from tests.soak.crowd_calls import stall_calls
from tests.soak.crowd_peers import send_files
from tests.soak.nodes import TlsNode
from tests.soak.phone import PHOTO_BYTES, Phone

MIB = 1 << 20
LIMIT_BYTES = 256 * MIB
UPLOAD_BYTES = 1_000_000
FULL_CROWD = 5000
MAX_SECONDS = 1800
MIN_CIRCUITS = 100
# The caller's own socket holds half of this.
MAX_OLD_MEDIA_BYTES = 64 << 10
SHORT_MESSAGES = 50
# The allocator returns unused memory within this time.
SETTLING_SECONDS = 13


@contextmanager
def limited_group() -> Iterator[Path]:
    """Yields a new control group with the limit and without swap."""
    if own := re.search(r":memory:/(.*)", Path("/proc/self/cgroup").read_text()):
        top = Path("/sys/fs/cgroup/memory")
        parent = top / own[1] if (top / own[1]).is_dir() else top
        limit, swap = "memory.limit_in_bytes", "memory.swappiness"
    else:
        parent, limit, swap = Path("/sys/fs/cgroup"), "memory.max", "memory.swap.max"
    group = parent / f"waystation-crowd-{os.getpid()}"
    group.mkdir()
    try:
        (group / limit).write_text(str(LIMIT_BYTES))
        if (group / swap).exists():
            (group / swap).write_text("0")
        # Version 1 counts socket buffers only once they have a limit of their own. This one is never reached.
        if (sockets := group / "memory.kmem.tcp.limit_in_bytes").exists():
            sockets.write_text(str(64 * LIMIT_BYTES))
        yield group
    finally:
        group.rmdir()


class Crowd:
    def __init__(self, node: TlsNode, group: Path, *, is_tls: bool) -> None:
        self._node, self._group, self._folder = node, group, node.data.parent
        self._port = node.tls_port if is_tls else int(node.addresses["LISTEN"].split(":")[1])
        self._trust = node.trust if is_tls else None
        self._idle: list[Phone] = []
        self._peaks: list[int] = []
        self._slowest = 0.0
        self._disk_works = asyncio.Lock()

    async def run(self, idle: int, busy: int) -> bool:
        """Prints the figures, and returns whether they meet their targets."""
        photo, stall_seconds = os.urandom(PHOTO_BYTES), max(1, 60 * idle // FULL_CROWD)

        async def send_photo(phone: Phone) -> None:
            await self._connect(phone)
            await phone.store(phone.name, photo)
            await phone.fetch(photo)
            self._idle.append(phone)

        async with asyncio.timeout(MAX_SECONDS), asyncio.TaskGroup() as tasks:
            watchers = [tasks.create_task(self._probe()), tasks.create_task(self._keep_alive())]
            with self._phase(f"{idle} clients send a photo and stay"):
                await each([Phone(number) for number in range(idle)], send_photo)
            with self._phase(f"{busy} uploads are fetched slowly"):
                await self._transfer(idle, busy)
            peers, port = max(2, round(32 * (idle / FULL_CROWD) ** 0.5)), int(self._node.relay_address.split("/")[4])
            with self._phase(f"{(circuits := peers * (peers - 1))} circuits are read slowly"):
                carried = await send_files(port, self._folder, peers, max(2, stall_seconds // 3))
            with self._phase(f"{(callers := busy * 3 // 2)} callers stop reading"):
                port = self._port if self._trust else self._node.turn_port
                old_media = await asyncio.to_thread(stall_calls, port, self._trust, callers)
            with self._phase(f"the disk stalls for {stall_seconds} s"):
                async with self._disk_works:
                    stored = await self._stall(self._idle[: idle * 2 // 5], stall_seconds)
            await each(self._idle, Phone.ping)
            for watcher in watchers:
                watcher.cancel()
        print(f"{carried} circuits stayed open; a caller got at most {old_media >> 10} KiB of old media")
        print(f"{stored} blobs of the stall were stored; slowest small message {self._slowest * 1000:.0f} ms")
        holds = max(self._peaks) < LIMIT_BYTES and carried >= min(circuits, MIN_CIRCUITS)
        holds &= 0 < old_media <= MAX_OLD_MEDIA_BYTES
        # A smaller crowd says nothing about costs and times.
        return holds and (idle < FULL_CROWD or (await self._cost_of_photo() <= 4096 and self._slowest < 1))

    @contextmanager
    def _phase(self, name: str) -> Iterator[None]:
        """Prints the duration of the block, and the peak of the node's memory with its socket buffers."""
        began, ended, samples = time.monotonic(), threading.Event(), [(self._memory(), self._socket_memory())]

        def sample() -> None:
            while not ended.wait(0.05):
                samples.append((self._memory(), self._socket_memory()))

        threading.Thread(target=sample).start()
        try:
            yield
        finally:
            ended.set()
            (own, sockets), seconds = max(samples, key=sum), time.monotonic() - began
            self._peaks.append(peak := own + sockets)
            print(f"{name}: {seconds:.0f} s, peak of {peak // MIB} MiB, {sockets // MIB} in sockets", flush=True)

    async def _stall(self, phones: list[Phone], seconds: int) -> int:
        """Sends short messages while no sync ends. Each must be stored or refused. Returns how many were stored."""
        with (self._folder / "disk.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            sending = asyncio.gather(*(phone.put_many(Phone(0).name, bytes(100), SHORT_MESSAGES) for phone in phones))
            await asyncio.sleep(seconds)
        answers = [answer for answers in await sending for answer in answers]
        if others := set(answers) - {"Stored", "rate_limited"}:
            raise RuntimeError(f"short messages were refused with {others}")
        return answers.count("Stored")

    async def _transfer(self, first: int, count: int) -> None:
        upload = os.urandom(UPLOAD_BYTES)
        senders = [Phone(first + number) for number in range(count)]
        readers = [Phone(first + count + number, is_slow=True) for number in range(count)]
        await each(senders + readers, self._connect)
        async with asyncio.TaskGroup() as tasks:
            for sender, reader in zip(senders, readers, strict=True):
                tasks.create_task(sender.store(reader.name, upload))
                tasks.create_task(reader.fetch(upload))
        for phone in senders + readers:
            phone.close()

    async def _cost_of_photo(self) -> float:
        """Replaces the idle connections by new ones. The store's buffers are the same before and after."""
        await asyncio.sleep(SETTLING_SECONDS)
        used = self._memory()
        for phone in self._idle:
            phone.close()
        await each(self._idle, self._connect)
        await asyncio.sleep(SETTLING_SECONDS)
        cost = (used - self._memory()) / len(self._idle)
        print(f"{used / MIB:.0f} MiB when idle; a connection takes {cost / 1024:.1f} KiB more than a new one")
        return cost

    async def _probe(self) -> None:
        async def store_small(number: int) -> float:
            phone = Phone(20_000 + number)
            await self._connect(phone)
            began = time.monotonic()
            await phone.store(phone.name, b"Are you there?")
            seconds = time.monotonic() - began
            await phone.fetch(b"Are you there?")
            phone.close()
            return seconds

        for number in range(10 * MAX_SECONDS):
            # In this thread, the message would wait for the whole crowd.
            async with self._disk_works:
                self._slowest = max(self._slowest, await asyncio.to_thread(asyncio.run, store_small(number)))
            await asyncio.sleep(0.1)

    async def _keep_alive(self) -> None:
        while True:
            await asyncio.sleep(30)
            for phone in self._idle:
                phone.keep_alive()

    async def _connect(self, phone: Phone) -> None:
        await phone.connect(self._port, self._trust)

    def _memory(self) -> int:
        """The memory of the node that the kernel cannot take back."""
        self._node.process.check_runs()
        status = Path(f"/proc/{self._node.process.pid}/status").read_text()
        return int(status.partition("RssAnon:")[2].split()[0]) * 1024

    def _socket_memory(self) -> int:
        if (usage := self._group / "memory.kmem.tcp.usage_in_bytes").exists():
            return int(usage.read_text())
        return int((self._group / "memory.stat").read_text().partition("\nsock ")[2].split()[0])


async def each(phones: list[Phone], act: Callable[[Phone], Awaitable[None]]) -> None:
    for first in range(0, len(phones), 20):
        await asyncio.gather(*map(act, phones[first : first + 20]))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tls", action="store_true", help="use the TLS port")
    parser.add_argument("--idle", type=int, default=FULL_CROWD, help="clients that send a photo and stay [5000]")
    parser.add_argument("--busy", type=int, default=600, help="clients that upload 1 MB, and that fetch it [600]")
    options = parser.parse_args()
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    # /tmp may be in memory, where the store's files would count against the limit.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name, limited_group() as group:
        disk = {"LD_PRELOAD": f"{name}/disk.so", "DISK_LOCK": f"{name}/disk.lock"}
        source = Path(__file__).with_name("crowd_disk.c")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", disk["LD_PRELOAD"], source], check=True)
        node = TlsNode("crowded", Authority(Path(name)), provided("tools/binary.sh"), disk)
        node.launch(in_control_group(group))
        try:
            return 0 if asyncio.run(Crowd(node, group, is_tls=options.tls).run(options.idle, options.busy)) else 1
        finally:
            node.kill()


if __name__ == "__main__":
    sys.exit(main())
