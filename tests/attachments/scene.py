"""Nodes with admission, and devices that send each other files with the commands."""

import filecmp
import os
import re
import secrets
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.attachments.metered_line import Direction, line_to
from tests.harness.node import Node
from tests.harness.process import Process
from tests.harness.until import until

MB = 1_000_000
MIB = 1 << 20
TEN_MBIT = 1_250_000
TIMEOUT_SECONDS = 1800


class Scene:
    """The nodes and the devices of one load, which all end with `stack`."""

    def __init__(self, stack: ExitStack, binary: Path, folder: Path) -> None:
        self.stack, self._binary, self.folder = stack, binary, folder
        self.nodes = [Node(name, "eu", self.folder) for name in ("first", "second")]
        self._admission = {"RELAY_AUTH_SECRET": secrets.token_hex(32)}
        cluster = {"RELAY_CLUSTER_SECRET": secrets.token_hex(32), "RELAY_CLUSTER_SEEDS": self.nodes[0].addresses["GOSSIP"]}
        self.settings = self._admission | cluster
        self._tokens: dict[str, str] = {}
        # The highest resident memory that each process has been seen with, in bytes.
        self.peaks: dict[Process, int] = {}

    def start_node(self, node: Node) -> Process:
        process = self.stack.enter_context(node.start(self._binary, self.settings))
        node.wait_until_ready(process)
        self.peaks[process] = 0
        return process

    def device(self, name: str) -> str:
        """Creates a key and a token, and returns the key's id."""
        self._tokens[name] = self._output("token", "--subject", name, "--ttl", "1d")
        return self._output("id", "--key", self.folder / f"{name}.key")

    def start(self, device: str, urls: str, *words: str | Path) -> Process:
        command = [self._binary, *words, "--key", self.folder / f"{device}.key", "--url", urls]
        log = self.folder / f"{len(self.peaks)}.log"
        process = self.stack.enter_context(Process(device, command, log, {"WAYSTATION_TOKEN": self._tokens[device]}))
        self.peaks[process] = 0
        return process

    def receive(self, device: str, urls: str, count: int = 1) -> Process:
        return self.start(device, urls, "receive", "--follow", f"--count={count}", "--output", self.folder / device)

    def saved(self, device: str) -> list[Path]:
        return list((self.folder / device).glob("*/[!.]*"))

    def file(self, megabytes: int, name: str = "video.mp4") -> Path:
        with (path := self.folder / name).open("wb") as file:
            file.writelines(os.urandom(MB) for _ in range(megabytes))
        return path

    def watch(self, process: Process, condition: Callable[[], object] = lambda: False) -> None:
        """Samples the memory of all processes until this one has ended or the condition holds."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while peak_memory(process) and not condition() and time.monotonic() < deadline:
            self.peaks = {each: max(peak, peak_memory(each)) for each, peak in self.peaks.items()}
            time.sleep(0.02)

    def finish(self, process: Process) -> None:
        self.watch(process)
        process.finish(10)

    def check_copy(self, device: str, file: Path) -> None:
        (copy,) = (self.folder / device).glob(f"*/{file.stem}*")
        assert filecmp.cmp(file, copy, shallow=False)
        copy.unlink()

    def _output(self, *words: str | Path) -> str:
        return subprocess.check_output([self._binary, *words], env=self._admission, text=True).strip()


def peak_memory(process: Process) -> int:
    """Returns 0 for a process that has ended, whose id may belong to another by now."""
    with suppress(RuntimeError, OSError, IndexError):
        process.check_runs()
        return 1024 * int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[0])
    return 0


def text_delays(scene: Scene, megabytes: int) -> tuple[list[float], list[float]]:
    """Sends texts and offers beside a file, over lines of 10 Mbit/s. Returns their times from the start of `send` until
    they are saved, during the upload and during the download."""
    file, text = scene.file(megabytes), scene.folder / "text"
    text.write_text("v=0\n" * 500)
    scene.start_node(scene.nodes[0])
    _, bob = map(scene.device, ["alice", "bob"])
    hers, his = (scene.stack.enter_context(line_to(scene.nodes[:1], TEN_MBIT)) for _ in range(2))
    recipient = scene.receive("bob", his.urls, sys.maxsize)
    sender = scene.start("alice", hers.urls, "send", "--attach", file, bob)

    def delay(options: list[str]) -> float:
        began, before = time.monotonic(), {*scene.saved("bob")}
        message = scene.start("alice", hers.urls, "send", "--file", text, *options, bob)
        scene.watch(recipient, lambda: any(path.name != file.name for path in {*scene.saved("bob")} - before))
        seconds = time.monotonic() - began
        scene.finish(message)
        return seconds

    def delays(busy: Direction) -> list[float]:
        until("the transfer has begun", lambda: busy.carried > MB // 2)
        found: list[float] = []
        while not found or busy.carried < (megabytes - 1) * MB:
            found += [delay([]), delay(["--ttl", "30s"])]
        return found

    up, down = delays(hers.up), delays(his.down)
    scene.finish(sender)
    until("the file is saved", lambda: any(path.name == file.name for path in scene.saved("bob")))
    scene.check_copy("bob", file)
    return up, down
