"""The nodes, the browser and the folder of one test."""

import secrets
import subprocess
from contextlib import ExitStack
from pathlib import Path

from playwright.sync_api import BrowserContext, Page

from tests.client.website import LIBRARY_PAGE, serving
from tests.console.browser import TIMEOUT_MS, tab
from tests.harness.node import Node
from tests.harness.process import Process
from tests.harness.tools import ROOT
from tests.harness.until import until


class Scene:
    """All that it starts ends with `running`. Nodes have their default limits, and `settings`."""

    def __init__(self, binary: Path, folder: Path, running: ExitStack) -> None:
        self.binary, self.folder, self.running = binary, folder, running
        self.settings = {"RELAY_CLUSTER_SECRET": secrets.token_hex(32), "RELAY_SERVICES": "mailbox"}
        self.processes: dict[Node, Process] = {}
        self.uncaught: list[Exception] = []
        self._site = running.enter_context(serving(ROOT))
        self._profile: BrowserContext | None = None

    def require_tokens(self) -> None:
        """Nodes that start afterwards admit only the holders of a `token`."""
        self.settings["RELAY_AUTH_SECRET"] = secrets.token_hex(32)

    def token(self, subject: str, ttl: str = "1h") -> str:
        command = [str(self.binary), "token", "--subject", subject, "--ttl", ttl]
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
        process = node.start(self.binary, self.settings | {"RELAY_CLUSTER_SEEDS": seeds} | (settings or {}))
        self.processes[node] = process
        # This signal also ends a frozen node.
        self.running.callback(process.kill)
        node.wait_until_ready(process)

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
