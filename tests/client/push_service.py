"""The stand-in for Mozilla's push service. It is a program for Node, because it verifies VAPID with npm's jose."""

import json
from typing import Any

from tests.client.scene import Scene
from tests.harness.process import Process
from tests.harness.tools import ROOT
from tests.harness.until import until

PROGRAM = ROOT / "clients/js/test/support/autopush.js"


class PushService:
    """Nodes that the scene starts afterwards push here. Firefox connects to `url`."""

    def __init__(self, scene: Scene) -> None:
        self._log = scene.folder / "push-service.log"
        process = Process("the push service", ["node", PROGRAM, scene.folder], self._log)
        self._process = scene.running.enter_context(process)
        ready = self.wait_for("ready")
        self.url: str = ready["url"]
        scene.settings |= ready["settings"]

    def events(self, kind: str) -> list[dict[str, Any]]:
        self._process.check_runs()
        lines = self._log.read_text().splitlines(keepends=True)
        events = [json.loads(line) for line in lines if line.startswith("{") and line.endswith("\n")]
        return [event for event in events if event["event"] == kind]

    def wait_for(self, kind: str) -> dict[str, Any]:
        return until(f"the push service reports '{kind}'", lambda: self.events(kind), seconds=60)[0]
