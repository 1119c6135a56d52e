"""Measures attachments between shells, with admission, and fails if a figure misses its target."""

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

import pytest

from tests.attachments.metered_line import Direction, line_to
from tests.harness.database import running_database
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
        self.settings = self._admission | {"RELAY_CLUSTER_SEEDS": self.nodes[0].addresses["GOSSIP"]}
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

    def file(self, megabytes: int) -> Path:
        with (path := self.folder / "video.mp4").open("wb") as file:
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


def judge(figures: dict[str, tuple[float, float]], is_binding: bool = True) -> None:
    for name, (figure, most) in figures.items():
        print(f"    {name}: {figure:.3f} (at most {most:g})", flush=True)
    if is_binding:
        assert [name for name, (figure, most) in figures.items() if figure > most] == []


@pytest.fixture(params=["rocksdb", "postgres"])
def scene(request, binary, tmp_path):
    with ExitStack() as stack:
        scene = Scene(stack, binary, tmp_path)
        if request.param == "postgres":
            scene.settings |= stack.enter_context(running_database()).settings
        yield scene


@pytest.fixture
def megabytes(pytestconfig):
    """The size of a small file."""
    return max(2, pytestconfig.option.attachment_mb // 100)


def test_a_file_for_many_devices_is_uploaded_and_stored_once(scene, megabytes, pytestconfig):
    """Four fifths of the devices are offline, and the node has its default limits."""
    devices = pytestconfig.option.devices
    node, names, file = scene.nodes[0], [f"device-{number}" for number in range(devices)], scene.file(megabytes)
    scene.start_node(node)
    _, *ids = map(scene.device, ["alice", *names])
    online = [scene.receive(name, node.url) for name in names[: devices // 5]]
    line = scene.stack.enter_context(line_to([node]))
    for process in [scene.start("alice", line.urls, "send", "--attach", file, *ids), *online]:
        scene.finish(process)
    until("the metric counts the file", lambda: node.metric("waystation_mailbox_bytes") >= megabytes * MB)
    stored = 0.0
    for number, name in enumerate(names):
        stored = max(stored, node.metric("waystation_mailbox_bytes"))
        if number >= len(online):
            scene.finish(scene.receive(name, node.url))
        scene.check_copy(name, file)
    until("nothing is left", lambda: node.metric("waystation_mailbox_bytes") == 0)
    judge({"MB uploaded": (line.up.carried / MB, 1.1 * megabytes), "MB stored": (stored / MB, 1.1 * megabytes)})


def test_a_large_file_resumes_after_three_kills(scene, pytestconfig):
    """The file crosses two nodes, while the sender, then its node, and then the recipient are killed."""
    megabytes = pytestconfig.option.attachment_mb
    size, file = megabytes * MB, scene.file(megabytes)
    scene.settings["RELAY_MAX_STORAGE_BYTES"] = str(2 * size)
    nodes = [scene.start_node(node) for node in scene.nodes]
    _, bob = map(scene.device, ["alice", "bob"])
    hers, his = (scene.stack.enter_context(line_to(order)) for order in (scene.nodes, scene.nodes[::-1]))
    began, recipient = time.monotonic(), scene.receive("bob", his.urls)
    his.down.faults = [(size // 2, recipient.kill)]
    hers.up.faults = [(size // 3, lambda: sender.kill()), (2 * size // 3, nodes[0].kill)]
    sender: Process = scene.start("alice", hers.urls, "send", "--attach", file, bob)
    scene.watch(sender)
    sender = scene.start("alice", hers.urls, "send", "--attach", file, bob)
    scene.watch(sender, lambda: not peak_memory(nodes[0]))
    nodes[0].kill()
    nodes.append(scene.start_node(scene.nodes[0]))
    scene.finish(sender)
    scene.watch(recipient)
    assert not hers.up.faults and not his.down.faults, "a command has ended before its fault"
    scene.finish(scene.receive("bob", his.urls))
    print(f"    seconds for both directions: {time.monotonic() - began:.1f}")
    scene.check_copy("bob", file)
    until("nothing is left", lambda: not any(node.metric("waystation_mailbox_bytes") for node in scene.nodes))
    judge({
        "bytes uploaded for each of the file": (hers.up.carried / size, 1.1),
        "bytes downloaded for each of the file": (his.down.carried / size, 1.1),
    })
    judge({
        "MiB of a command": (max(peak for each, peak in scene.peaks.items() if each not in nodes) / MIB, 64),
        "MiB of a node": (max(scene.peaks[node] for node in nodes) / MIB, 256),
    }, is_binding=not pytestconfig.option.unoptimised)


def test_messages_pass_a_file_on_a_slow_line(scene, megabytes, pytestconfig):
    """Texts and offers from a file's sender to its recipient, from the start of `send` until they are saved."""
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
    judge({
        f"seconds for the slowest of {len(up)} during the upload": (max(up), 1),
        f"seconds for the slowest of {len(down)} during the download": (max(down), 1),
    }, is_binding=not pytestconfig.option.unoptimised)
