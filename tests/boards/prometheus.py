"""A Prometheus that scrapes the nodes of the test every second and evaluates the alert rules."""

import json
import urllib.error
import urllib.parse
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.harness import loopback
from tests.harness.node import Node
from tests.harness.ports import free_ports
from tests.harness.process import Process
from tests.harness.tools import ROOT, provided
from tests.harness.until import until

Series = dict[str, Any]

RULES = ROOT / "helm/waystation/alerts.yaml"
# Any other code, such as 503 while the server starts, is no fault of the query.
REFUSED_QUERY = (400, 422)


class QueryError(Exception):
    """Prometheus refuses a query, and says why."""


@dataclass(frozen=True)
class Period:
    """So many seconds until a time, and that time itself."""

    seconds: int
    end: float


class Prometheus:
    """Asks a server by its HTTP API."""

    def __init__(self, address: str) -> None:
        self._address = address

    def query(self, expression: str) -> list[Series]:
        """The series that the expression gives now."""
        return self._ask("query", "result", query=expression)

    def query_range(self, expression: str, period: Period) -> list[Series]:
        """The series that the expression gives for each second of a period, as a board asks for them."""
        start = period.end - period.seconds
        return self._ask("query_range", "result", query=expression, start=start, end=period.end, step=1)

    def alert_rules(self) -> list[dict[str, Any]]:
        """All alert rules, with their state."""
        return [rule for group in self._ask("rules", "groups", type="alert") for rule in group["rules"]]

    def raised(self) -> set[str]:
        """The alerts that fire, and those that would if the cluster stayed as it is."""
        return {rule["name"] for rule in self.alert_rules() if rule["alerts"]}

    def _ask(self, path: str, member: str, **parameters: object) -> list[dict[str, Any]]:
        """The member of that name in the answer's data."""
        try:
            answer = loopback.get(self._address, f"/api/v1/{path}?{urllib.parse.urlencode(parameters)}")
        except urllib.error.HTTPError as error:
            if error.code not in REFUSED_QUERY:
                raise
            raise QueryError(json.load(error)["error"]) from error
        found: list[dict[str, Any]] = json.loads(answer)["data"][member]
        return found


@contextmanager
def running_prometheus(folder: Path, nodes: list[Node]) -> Iterator[Prometheus]:
    """Runs a server that has scraped all nodes, with its files in `folder`, until the `with` block ends."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = folder / "prometheus.json"
    # Prometheus reads YAML, and JSON is YAML.
    config.write_text(json.dumps(_config(nodes)))
    files = [f"--config.file={config}", f"--storage.tsdb.path={folder / 'prometheus'}"]
    binary = provided("tools/prometheus.sh", "prometheus") / "prometheus"
    command: list[str | Path] = [binary, *files, f"--web.listen-address={address}"]
    server = Prometheus(address)
    with Process("prometheus", command, folder / "prometheus.log") as process:

        def scrapes_all() -> bool:
            process.check_runs()
            return len(server.query("up == 1")) == len(nodes)

        until("Prometheus scrapes all nodes", scrapes_all)
        yield server


def _config(nodes: list[Node]) -> dict[str, Any]:
    return {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(RULES)],
        "scrape_configs": [{"job_name": "waystation", "static_configs": [_target(node) for node in nodes]}],
    }


def _target(node: Node) -> dict[str, Any]:
    """Nodes of one region have the labels that Kubernetes gives, the others have not: queries must bear both."""
    labels = {"namespace": "relay", "pod": node.name} if node.region == "eu" else {}
    return {"targets": [node.addresses["METRICS"]], "labels": labels}
