"""The nodes, the browser and the folder of one check."""

import secrets
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from playwright.sync_api import BrowserContext, Page

from browser import TIMEOUT_MS, tab
from node import Node
from process import Process
from until import until
from website import LIBRARY_PAGE, ROOT, serving

# Of each log, after a failure.
LOG_LINES = 15


class Options(NamedTuple):
    binary: Path
    postgres: Path
    idle_seconds: int
    megabytes: int


class Scene:
    """All that it starts ends with `running`. Nodes have their default limits, and `settings`."""

    def __init__(self, options: Options, folder: Path, running: ExitStack) -> None:
        self.options, self.folder, self.running = options, folder, running
        self.settings = {"RELAY_CLUSTER_SECRET": secrets.token_hex(32), "RELAY_SERVICES": "mailbox"}
        self.processes: dict[Node, Process] = {}
        self.uncaught: list[Exception] = []
        self._site = running.enter_context(serving(ROOT))
        self._profile: BrowserContext | None = None

    def require_tokens(self) -> None:
        """Nodes that start afterwards admit only the holders of a `token`."""
        self.settings["RELAY_AUTH_SECRET"] = secrets.token_hex(32)

    def token(self, subject: str, ttl: str = "1h") -> str:
        command = [str(self.options.binary), "token", "--subject", subject, "--ttl", ttl]
        return subprocess.check_output(command, env=self.settings, text=True).strip()

    def start_nodes(self, count: int) -> list[Node]:
        nodes = []
        for number in range(count):
            nodes.append(Node(f"node-{number}", "eu", self.folder))
            self.start(nodes[-1])
        until("the nodes are linked", lambda: all(node.metric("waystation_links_up") == count - 1 for node in nodes))
        return nodes

    def start(self, node: Node, settings: dict[str, str] | None = None) -> None:
        """Starts a node, also one that was killed, and waits until it is ready."""
        others = [other for other in self.processes if other is not node and other.region == node.region]
        seeds = ",".join(other.addresses["GOSSIP"] for other in others)
        process = node.start(self.options.binary, self.settings | {"RELAY_CLUSTER_SEEDS": seeds} | (settings or {}))
        self.processes[node] = process
        # This signal also ends a frozen node.
        self.running.callback(process.kill)

        def is_ready() -> bool:
            process.check_runs()
            node.check_ready()
            return True

        until(f"{node.name} is ready", is_ready)

    def node_at(self, url: str) -> Node:
        return next(node for node in self.processes if node.url == url)

    def open_tab(self) -> Page:
        """A tab with the library. All tabs of a scene share their storage."""
        if not self._profile:
            browser = self.running.enter_context(tab()).context.browser
            assert browser
            self._profile = browser.new_context()
            self._profile.set_default_timeout(TIMEOUT_MS)
        page = self._profile.new_page()
        page.on("pageerror", lambda error: self.uncaught.append(error))
        page.goto(self._site + LIBRARY_PAGE)
        return page


@contextmanager
def new_scene(options: Options) -> Iterator[Scene]:
    with tempfile.TemporaryDirectory(prefix="waystation-client-") as folder, ExitStack() as running:
        scene = Scene(options, Path(folder), running)
        try:
            yield scene
        except Exception:
            for log in sorted(scene.folder.glob("*.log")):
                print(f"--- {log.stem}", *log.read_text(errors="replace").splitlines()[-LOG_LINES:], sep="\n")
            raise
        assert not scene.uncaught, f"a page has uncaught errors: {scene.uncaught}"
