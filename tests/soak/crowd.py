"""Puts a crowd of phones on one node with default settings, under a real memory limit. See README.md."""

import argparse
import asyncio
import os
import re
import resource
import shlex
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from certificates import make_authority, make_certificate
from nodes import TlsNode
from phone import PHOTO_BYTES, Phone

MIB = 1 << 20
LIMIT_BYTES = 256 * MIB
UPLOAD_BYTES = 1_000_000
FULL_CROWD = 5000
MAX_SECONDS = 1800
# The allocator returns unused memory within this time.
SETTLING_SECONDS = 13


@contextmanager
def limited(binary: Path, folder: Path) -> Iterator[Path]:
    """Yields a program that runs `binary` in a new control group with the limit, and without swap."""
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
        program = folder / "limited"
        procs, command = shlex.quote(str(group / "cgroup.procs")), shlex.quote(str(binary.resolve()))
        program.write_text(f'#!/bin/sh -e\necho $$ >{procs}\nexec {command} "$@"\n')
        program.chmod(0o700)
        yield program
    finally:
        group.rmdir()


class Crowd:
    def __init__(self, node: TlsNode, *, is_tls: bool) -> None:
        self._node = node
        self._port = node.tls_port if is_tls else int(node.addresses["LISTEN"].split(":")[1])
        self._trust = node.trust if is_tls else None
        self._idle: list[Phone] = []
        self._peak, self._slowest = 0, 0.0

    async def run(self, idle: int, busy: int) -> bool:
        """Prints the figures, and returns whether they meet their targets."""
        photo = os.urandom(PHOTO_BYTES)

        async def send_photo(phone: Phone) -> None:
            await self._connect(phone)
            await phone.store(phone.name, photo)
            await phone.fetch(photo)
            self._idle.append(phone)

        async with asyncio.timeout(MAX_SECONDS), asyncio.TaskGroup() as tasks:
            watchers = [tasks.create_task(self._probe()), tasks.create_task(self._keep_alive())]
            await each([Phone(number) for number in range(idle)], send_photo)
            seconds = await self._transfer(idle, busy)
            await each(self._idle, Phone.ping)
            for watcher in watchers:
                watcher.cancel()
        print(f"{idle} idle clients; {busy} uploads were fetched slowly in {seconds:.0f} s; peak of", end=" ")
        print(f"{self._peak / MIB:.0f} MiB; slowest small message {self._slowest * 1000:.0f} ms", flush=True)
        # A smaller crowd only shows that nothing is killed or lost.
        return idle < FULL_CROWD or (await self._cost_of_photo() <= 4096 and self._slowest < 1)

    async def _transfer(self, first: int, count: int) -> float:
        upload = os.urandom(UPLOAD_BYTES)
        senders = [Phone(first + number) for number in range(count)]
        readers = [Phone(first + count + number, is_slow=True) for number in range(count)]
        await each(senders + readers, self._connect)
        began = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            for sender, reader in zip(senders, readers, strict=True):
                tasks.create_task(sender.store(reader.name, upload))
                tasks.create_task(reader.fetch(upload))
        for phone in senders + readers:
            phone.close()
        return time.monotonic() - began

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
            self._slowest = max(self._slowest, await asyncio.to_thread(asyncio.run, store_small(number)))
            self._peak = max(self._peak, self._memory())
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


async def each(phones: list[Phone], act: Callable[[Phone], Awaitable[None]]) -> None:
    for first in range(0, len(phones), 20):
        await asyncio.gather(*map(act, phones[first : first + 20]))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--tls", action="store_true", help="use the TLS port")
    parser.add_argument("--idle", type=int, default=FULL_CROWD, help="clients that send a photo and stay [5000]")
    parser.add_argument("--busy", type=int, default=600, help="clients that upload 1 MB, and that fetch it [600]")
    options = parser.parse_args()
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    # /tmp may be in memory, where the store's files would count against the limit.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name, limited(options.binary, Path(name)) as program:
        make_authority(Path(name))
        certificate, key = make_certificate(Path(name), "relay", "IP:127.0.0.1")
        node = TlsNode("crowded", Path(name), program, {"RELAY_TLS_CERT": str(certificate), "RELAY_TLS_KEY": str(key)})
        node.launch()
        try:
            node.wait_until_ready()
            return 0 if asyncio.run(Crowd(node, is_tls=options.tls).run(options.idle, options.busy)) else 1
        finally:
            node.kill()


if __name__ == "__main__":
    sys.exit(main())
