"""A release of the chart, as Helm and others change it."""

import json
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path

from tests.chart import helm
from tests.chart.api import ApiServer, path
from tests.chart.helm import CHART, NAME


class Release:
    """The chart in a cluster of its own."""

    def __init__(self, program: str, server: ApiServer) -> None:
        self.program, self.server = program, server
        self.chart = CHART
        self.options = server.helm_options

    def install(self, *values: str | Path) -> list[dict]:
        return self.change(helm.succeed, "install", *values)

    def upgrade(self, *values: str | Path) -> list[dict]:
        """The objects that Helm says it has made."""
        return self.change(helm.succeed, "upgrade", *values)

    def refused(self, *values: str | Path) -> str:
        """Why an upgrade fails."""
        return self.command(helm.fail, "upgrade", *values)

    def change(self, run: Callable[..., str], verb: str, *values: str | Path) -> list[dict]:
        return helm.parse(json.loads(self.command(run, verb, *values, "--output", "json"))["manifest"])

    def command(self, run: Callable[..., str], verb: str, *values: str | Path) -> str:
        return run(self.program, verb, helm.RELEASE, self.chart, "--disable-openapi-validation", *self.options, *values)

    def uninstall(self) -> None:
        helm.succeed(self.program, "uninstall", helm.RELEASE, *self.options)

    def live(self, kind: str, name: str = NAME) -> dict:
        return self.server.call("GET", path(kind, name))

    def delete(self, kind: str, name: str = NAME) -> None:
        self.server.call("DELETE", path(kind, name))

    def patch(self, kind: str, name: str = NAME, **content: object) -> None:
        self.server.call("PATCH", path(kind, name), content, "merge-patch+json")

    def put(self, kind: str, name: str, **content: object) -> None:
        """Creates or replaces an object as somebody else would."""
        if name in self.server.names(kind):
            self.delete(kind, name)
        self.server.call("POST", path(kind), {"metadata": {"name": name}, **content})

    def put_databases(self, *secrets: str) -> None:
        """Creates these Secrets, each with the URL of another database."""
        for name in secrets:
            self.put("Secret", name, data={"uri": b64encode(f"postgres://{name}".encode()).decode()})

    def put_pod(self, index: int, *, ready: bool, group: str = NAME) -> None:
        """Creates or replaces a pod from the current template, as the StatefulSet's controller does."""
        spec = self.live("StatefulSet", group)["spec"]["template"]["spec"]
        spec["volumes"].append({"name": "data"})
        self.put("Pod", f"{group}-{index}", spec=spec)
        self.mark_pod(f"{group}-{index}", ready=ready)

    def mark_pod(self, name: str, *, ready: bool) -> None:
        self.patch("Pod", f"{name}/status", status={"conditions": [{"type": "Ready", "status": str(ready)}]})
