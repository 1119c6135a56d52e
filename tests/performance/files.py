"""Measures attachments between two commands, beside croc and beside one plain TCP connection.

It runs in a network namespace that has only loopback and a delayed line, because croc looks up public relays when it
starts. Usage: [BINARY=FILE] python -m tests.performance.files [ROUNDS]
"""

import json
import os
import resource
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.attachments.scene import MB, MIB, Scene, text_delays
from tests.harness.ports import free_ports
from tests.harness.process import Process, cpu_seconds
from tests.harness.tools import ROOT, installed, provided
from tests.harness.until import until

# A connection to FAR crosses the line, and arrives at the same port of NEAR.
NEAR, FAR = "10.78.0.1", "10.78.0.2"
ROUND_TRIP_SECONDS = 0.1
CROC_VERSION = "10.4.4"
LOOPBACK_MB, DISTANT_MB, SLOW_MB, SMALL_FILES = 500, 150, 10, 30

Figures = dict[str, list[float]]


def measure(rounds: int) -> Figures:
    """Returns each figure for each round."""
    croc = provided("tools/conda.sh", "croc", CROC_VERSION) / "croc"
    return beside_a_distant_line("tests.performance.files", str(rounds), str(croc))


def beside_a_distant_line(module: str, *arguments: str) -> Figures:
    """Runs a module in a network namespace with the line, and returns the figures that it prints."""
    installed("ip", "iproute2")
    line = [sys.executable, f"{ROOT}/benches/distance/lossy_line.py", str(ROUND_TRIP_SECONDS), "0", "0", "allowed"]
    inside = [sys.executable, "-m", module, *arguments]
    figures: Figures = json.loads(subprocess.check_output(["unshare", "--map-root-user", "--net", *line, *inside]))
    return figures


@contextmanager
def new_scene() -> Iterator[Scene]:
    # /tmp may be in memory, where a sync would cost nothing.
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder, ExitStack() as stack:
        scene = Scene(stack, provided("tools/binary.sh"), Path(folder))
        scene.settings["RELAY_MAX_STORAGE_BYTES"] = str(10 * LOOPBACK_MB * MB)
        yield scene


def cpu_of_children() -> float:
    """The CPU time of the processes that have ended and were waited for."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def transfer(scene: Scene, url: str, files: list[Path], name: str) -> dict[str, float]:
    """Sends files between new devices, and then fetches them. Times run from the start of a command to its end."""
    sender, recipient, figures = f"sender-{len(scene.peaks)}", f"recipient-{len(scene.peaks)}", {}
    _, to = map(scene.device, [sender, recipient])
    commands: dict[str, tuple[str, list[str | Path]]] = {
        "up": (sender, ["send", *(f"--attach={file}" for file in files), to]),
        "down": (recipient, ["receive", "--output", scene.folder / recipient]),
    }
    for direction, (device, words) in commands.items():
        began, used = time.monotonic(), cpu_of_children()
        scene.finish(command := scene.start(device, url, *words))
        figures[f"{name} {direction} seconds"] = time.monotonic() - began
        figures[f"{name} {direction} cpu"] = cpu_of_children() - used
        figures[f"{name} {direction} mib"] = scene.peaks[command] / MIB
    for file in files:
        scene.check_copy(recipient, file)
    return figures


def with_croc(scene: Scene, croc: str, file: Path) -> dict[str, float]:
    """croc's relay stores nothing, so both ends run at once."""
    ports, environment = free_ports(5), os.environ | {"HOME": str(scene.folder), "CROC_SECRET": os.urandom(8).hex()}
    common: list[str | Path] = [croc, "--relay", f"127.0.0.1:{ports[0]}", "--no-compress", "--ignore-stdin", "--yes"]

    def start(name: str, command: list[str | Path]) -> Process:
        return scene.stack.enter_context(Process(name, command, scene.folder / f"{name}.log", environment))

    relay = start("relay", [croc, "relay", "--host", "127.0.0.1", "--ports", ",".join(map(str, ports))])
    until("croc's relay listens", lambda: socket.create_connection(("127.0.0.1", ports[-1]))).close()
    (folder := scene.folder / "croc" / "copies").mkdir(parents=True, exist_ok=True)
    used, sender = cpu_of_children(), start("sender", [*common, "send", "--no-local", file])
    until("croc waits for its recipient", lambda: "Code is" in (scene.folder / "sender.log").read_text())
    # It prints the code before it has opened its room at the relay.
    time.sleep(0.5)
    start("recipient", [*common, "--out", folder]).finish(120)
    sender.finish(10)
    figures = {"croc cpu": cpu_of_children() - used, "croc relay cpu": cpu_seconds([relay.pid])}
    relay.kill()
    scene.check_copy("croc", file)
    return figures


def plain_tcp(megabytes: int) -> float:
    """Returns the time from connecting until the sender knows that all bytes have arrived."""
    with socket.create_server((NEAR, 0)) as listener:

        def sink() -> None:
            with listener.accept()[0] as connection:
                while connection.recv(1 << 20):
                    pass

        threading.Thread(target=sink, daemon=True).start()
        began = time.monotonic()
        with socket.create_connection((FAR, listener.getsockname()[1]), 120) as connection:
            connection.sendall(bytes(megabytes * MB))
            connection.shutdown(socket.SHUT_WR)
            connection.recv(1)
        return time.monotonic() - began


def in_namespace(rounds: int, croc: str) -> Figures:
    figures: Figures = defaultdict(list)
    with new_scene() as scene:
        scene.nodes[0].addresses["LISTEN"] = f"{NEAR}:{free_ports(1)[0]}"
        node, near = scene.start_node(scene.nodes[0]), scene.nodes[0].url
        large, medium = scene.file(LOOPBACK_MB, "large.bin"), scene.file(DISTANT_MB, "medium.bin")
        one = scene.file(SMALL_FILES, "one.bin")
        many = [scene.file(1, f"small-{number:02}.bin") for number in range(SMALL_FILES)]
        for _ in range(rounds):
            used = cpu_seconds([node.pid])
            found = transfer(scene, near, [large], "loopback")
            found["relay cpu"] = cpu_seconds([node.pid]) - used
            found |= with_croc(scene, croc, large) | {"tcp seconds": plain_tcp(DISTANT_MB)}
            for name, files in {"distant": [medium], "one": [one], "many": many}.items():
                found |= transfer(scene, near.replace(NEAR, FAR), files, name)
            for name, figure in found.items():
                figures[name].append(figure)
    with new_scene() as scene:
        up, down = text_delays(scene, SLOW_MB)
    return figures | {"text seconds": up + down}


if __name__ == "__main__":
    count, *program = sys.argv[1:] or ["5"]
    print(json.dumps(in_namespace(int(count), *program) if program else measure(int(count))))
