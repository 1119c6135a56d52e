"""Two clients of the JavaScript library, one in Node and one in Chromium, that write to each other.

Each knows one half of the nodes, so the two never share a node. In a federation each has a cluster.
Beside its client, each program runs a club, whose members and devices use all nodes.
"""

import json
import secrets
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from tests.harness.tools import ROOT
from tests.nemesis.testbed.setups import Testbed
from tests.nemesis.testbed.system import comes_true, run

PROGRAMS = Path(__file__).parents[1] / "clients/library"
COMMANDS = {
    "node": ["node", str(PROGRAMS / "in-node.js")],
    "chromium": [sys.executable, "-m", "tests.nemesis.clients.library.in_chromium"],
}
# A wipe loses messages by design, and nodes that leave could be all that a client knows.
UNFIT_FAULTS = {"wipe", "leave", "rebuild", "restore"}
FILE_BYTES = 20_000_000
DEVICES = ["steady", "returning", "slow"]
SECONDS_PER_ROUND = 3
# So many rounds have each kind of writer.
FEWEST_ROUNDS = 4
START_SECONDS = 60
STOP_SECONDS = 20
# `fetchWaiting` ends within this time.
VISIT_SECONDS = 26
# After the healing, the run stops waiting when no message was stored or has arrived for so long.
STALL_SECONDS = 90


class Traffic(NamedTuple):
    """The messages and files of both clients together, which they spread evenly over `seconds`."""

    messages: int
    files: int
    seconds: int


class Clients:
    """Runs the two programs, and copies the events that they print into the history."""

    def __init__(self, testbed: Testbed, traffic: Traffic) -> None:
        self._testbed = testbed
        self._history = testbed.history
        self._traffic = traffic
        self._rounds = max(FEWEST_ROUNDS, traffic.seconds // SECONDS_PER_ROUND)
        self._commands = COMMANDS
        # What the checks need to know of clients other than these.
        self._facts: dict[str, Any] = {}
        self._has_stalled = False
        self._nodes = {node.url: node for node in testbed.nodes}

    def start(self, cleanup: ExitStack) -> None:
        """Returns when both are connected, and leaves it to `cleanup` to end them."""
        messages, files, seconds = self._traffic
        club = {"rounds": self._rounds, "devices": DEVICES}
        self._history.note("library", planned=messages + files, file_bytes=FILE_BYTES, **club, **self._facts)
        keys = [secrets.token_hex(32) for _ in self._commands]
        for index, name in enumerate(self._commands):
            plan = {
                "urls": self._urls(index),
                "allUrls": list(self._nodes),
                "secret": keys[index],
                "partnerSecret": keys[1 - index],
                "messages": (messages + index) // 2,
                "files": (files + index) // 2,
                "fileBytes": FILE_BYTES,
                # The files of the two clients take turns, so that more faults meet one.
                "filePhase": index / 2,
                "seconds": seconds,
            }
            cleanup.enter_context(self._running(name, json.dumps(plan | club)))
        if not comes_true(lambda: len(self._testbed.in_use) >= len(self._commands), START_SECONDS):
            raise RuntimeError(f"the clients did not connect: {self._history.events[-3:]}")

    def finish(self) -> None:
        """Waits for the last message, and then for empty mailboxes, after which no duplicate can come."""
        while (left := self._outstanding()) > 0:
            if not comes_true(lambda: self._outstanding() < left, STALL_SECONDS):
                self._has_stalled = True
                return
        self._history.say("all messages have arrived")
        if not comes_true(lambda: set(self._blobs().values()) == {0}, STALL_SECONDS):
            self._history.trouble("blobs stay unacknowledged", str(self._blobs()))

    def _urls(self, index: int) -> list[str]:
        """The nodes that the first or the second client knows."""
        if self._testbed.is_federation:
            return [url for url, node in self._nodes.items() if node.cluster == self._testbed.clusters[index]]
        urls = list(self._nodes)
        return (urls[: len(urls) // 2], urls[len(urls) // 2 :])[index]

    def _outstanding(self) -> int:
        """Each message has two steps to take: it is stored, and it arrives. One for the group arrives again."""
        counts = Counter(event["is"] for event in self._history.events)
        expected = self._traffic.messages + self._traffic.files - counts["rejected"]
        copies = sum(bool(event.get("isForGroup")) for event in self._history.events)
        downloads = 2 * self._traffic.files - counts["download"]
        rounds = self._rounds * len(self._commands) - counts["round-over"]
        return 2 * expected + copies + downloads + rounds - counts["stored"] - counts["deliver"] - counts["copy"]

    def _blobs(self) -> dict[str, float | None]:
        return {node.name: node.series().get("waystation_mailbox_blobs") for node in self._testbed.nodes}

    @contextmanager
    def _running(self, name: str, plan: str) -> Iterator[None]:
        """A program ends when its input is closed, so it does not outlive this process.

        If that input is "stalled", it first visits its mailboxes, to tell lost messages from late ones.
        """
        command = [*self._commands[name], plan]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert process.stdin
        reader = threading.Thread(target=self._record, args=(name, process.stdout), daemon=True)
        reader.start()
        try:
            yield
        finally:
            with suppress(BrokenPipeError), process.stdin:
                process.stdin.write("stalled" if self._has_stalled else "")
            if not comes_true(lambda: process.poll() is not None, STOP_SECONDS + VISIT_SECONDS * self._has_stalled):
                process.kill()
            if code := process.wait():
                self._history.trouble("a client crashed or did not close", f"{name}: exit code {code}")
            reader.join(STOP_SECONDS)

    def _record(self, name: str, lines: Iterable[str]) -> None:
        for line in lines:
            self._note(name, json.loads(line))

    def _note(self, name: str, event: dict[str, Any]) -> None:
        kind, time = event.pop("is"), round(event.pop("wall") - self._history.events[0]["wall"], 4)
        node = self._nodes.get(event.pop("url", ""))
        self._history.note(kind, t=time, client=name, node=node and node.name, **event)
        if kind == "connected":
            self._testbed.in_use[name] = node
            self._history.say(f"  the client in {name} is connected to {node}")


def use_library(folder: Path) -> None:
    """Puts another build in the place of `clients/js`, which only the private namespaces see."""
    run("mount", "--bind", folder, ROOT / "clients/js")


@contextmanager
def running_clients(clients: Clients) -> Iterator[Clients]:
    with ExitStack() as cleanup:
        clients.start(cleanup)
        yield clients
