"""Helm installs, upgrades and uninstalls the chart against a real API server."""

import json
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import helm
from api import KINDS, ApiServer, Refused, empty_server, path, path_of
from check import Check
from paths import CHART, VALUE_SETS

NAME_IN_CHART = f"{helm.RELEASE}-waystation"
# A release cannot be upgraded to these, because volume claims cannot be changed, or not from them in one step.
INSTALLED_ALONE = {"ephemeral-values", "everything-else-values", "postgres-values", "two-databases-values"}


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

    def live(self, kind: str, name: str = NAME_IN_CHART) -> dict:
        return self.server.call("GET", path(kind, name))

    def delete(self, kind: str, name: str = NAME_IN_CHART) -> None:
        self.server.call("DELETE", path(kind, name))

    def patch(self, kind: str, name: str = NAME_IN_CHART, **content: object) -> None:
        self.server.call("PATCH", path(kind, name), content, "merge-patch+json")

    def put(self, kind: str, name: str, **content: object) -> None:
        """Creates or replaces an object as somebody else would."""
        if name in self.server.names(kind):
            self.delete(kind, name)
        self.server.call("POST", path(kind), {"metadata": {"name": name}, **content})

    def put_pod(self, index: int, *, ready: bool, group: str = NAME_IN_CHART) -> None:
        """Creates or replaces a pod from the current template, as the StatefulSet's controller does."""
        spec = self.live("StatefulSet", group)["spec"]["template"]["spec"]
        spec["volumes"].append({"name": "data"})
        self.put("Pod", f"{group}-{index}", spec=spec)
        self.mark_pod(f"{group}-{index}", ready=ready)

    def mark_pod(self, name: str, *, ready: bool) -> None:
        self.patch("Pod", f"{name}/status", status={"conditions": [{"type": "Ready", "status": str(ready)}]})


@contextmanager
def cluster(program: str) -> Iterator[Release]:
    with empty_server() as server:
        yield Release(program, server)


def secrets_are_kept(program: str) -> None:
    with cluster(program) as release:
        release.install("--set", "admin.enabled=true")
        made = generated_secrets(release)
        release.upgrade("--set", "admin.enabled=true,replicaCount=3")
        assert generated_secrets(release) == made, "an upgrade has made other secrets"
        release.uninstall()
        assert generated_secrets(release) == made, "uninstalling has changed secrets"
        release.install("--set", "admin.enabled=true")
        assert generated_secrets(release) == made, "a new release has made other secrets"


def generated_secrets(release: Release) -> list[dict]:
    return [release.live("Secret", f"{NAME_IN_CHART}-{name}")["data"] for name in ("cluster", "admin")]


def upgrades_to_every_value_set(program: str) -> None:
    with cluster(program) as release:
        release.install()
        for values in VALUE_SETS:
            if values.stem not in INSTALLED_ALONE:
                compare(release, values, release.upgrade("--values", values))
        release.uninstall()
        left = [name for kind in KINDS if kind != "Secret" for name in release.server.names(kind)]
        assert not left, f"an uninstalled release leaves {left}"


def installs_with_other_claims(program: str) -> None:
    for values in VALUE_SETS:
        if values.stem in INSTALLED_ALONE:
            with cluster(program) as release:
                release.install("--values", values)
                compare(release, values, release.upgrade("--values", values, "--set", "podAnnotations.changed=yes"))


def upgrades_to_another_version(program: str) -> None:
    """A version in a field that cannot be changed would fail here."""
    with cluster(program) as release, tempfile.TemporaryDirectory() as folder:
        release.install()
        helm.succeed(program, "package", CHART, "--version", "9.8.7", "--app-version", "9.8.7", "--destination", folder)
        release.chart = Path(folder) / "waystation-9.8.7.tgz"
        release.upgrade()
        image = release.live("StatefulSet")["spec"]["template"]["spec"]["containers"][0]["image"]
        assert image == "ghcr.io/waystation-relay/waystation:9.8.7", image


def compare(release: Release, values: Path, wanted: list[dict]) -> None:
    """Checks that a patch has led to the rendered objects."""
    for item in wanted:
        live = release.server.call("GET", path_of(item))
        metadata = item["metadata"] | {"resourceVersion": live["metadata"]["resourceVersion"]}
        # A dry run of replacing the object adds the server's defaults to what was rendered.
        expected = release.server.call("PUT", f"{path_of(item)}?dryRun=All", item | {"metadata": metadata})
        parts = [part for part in expected if part != "metadata" and live.get(part) != expected[part]]
        assert not parts, f"{values.stem}: {item['kind']} {metadata['name']} has another {parts}: {live}, not {expected}"


def claims_stay(program: str) -> None:
    with cluster(program) as release:
        release.install()
        release.upgrade("--set", "persistence.size=10240Mi")
        for value in ("persistence.size=20Gi", "persistence.storageClass=fast", "persistence.enabled=false"):
            message = release.refused("--set", value)
            assert value.split("=")[0] in message and "Enlarge volumes" in message, message
        message = release.refused("--set", "nameOverride=other")
        assert (
            "fullnameOverride: an upgrade cannot rename nodes" in message and f"set it to {NAME_IN_CHART}" in message
        ), message
        message = release.refused("--set", f"nameOverride=other,fullnameOverride={NAME_IN_CHART}")
        assert "nameOverride: an upgrade cannot change it; set it to waystation" in message, message
        # As the README says, after the claims have been edited.
        release.delete("StatefulSet")
        release.upgrade("--set", "persistence.size=20Gi")


def serving_nodes_stay(program: str) -> None:
    with cluster(program) as release:
        old = "evacuationTimeoutSeconds=0"
        release.install("--set", f"replicaCount=5,{old}")
        release.patch("StatefulSet", f"{NAME_IN_CHART}/status", status={"replicas": 5, "readyReplicas": 4})
        assert "4 nodes serve, and they do not evacuate" in release.refused("--set", "replicaCount=3")
        release.upgrade("--set", f"replicaCount=4,{old}")
        release.upgrade("--set", "replicaCount=3,leaveBlobsBehind=true")
        assert "3 nodes serve" in release.refused("--set", f"replicaCount=2,{old}")
        release.upgrade("--set", "replicaCount=2")
        release.upgrade("--set", f"replicaCount=0,{old}")


def blobs_stay_behind_only_on_purpose(program: str) -> None:
    with cluster(program) as release:
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
        release.put("PersistentVolumeClaim", f"data-{NAME_IN_CHART}-2", spec=claim)
        message = release.command(helm.fail, "install")
        assert f"data-{NAME_IN_CHART}-2; set it to 3" in message, message
        release.install("--set", "replicaCount=2,leaveBlobsBehind=true")


def missing_secrets_are_named(program: str) -> None:
    with cluster(program) as release:
        release.install()
        option = ("--set", "clusterSecret.existingSecret=ours")
        message = release.refused(*option)
        cure = f"kubectl create secret generic --namespace {helm.NAMESPACE} ours --from-file=cluster-secret=FILE"
        assert "clusterSecret.existingSecret: there is no Secret ours" in message and cure in message, message
        release.put("Secret", "ours", data={"password": "c2VjcmV0"})
        message = release.refused(*option)
        assert "the Secret ours has no cluster-secret" in message, message
        release.put("Secret", "ours", data={"cluster-secret": "c2VjcmV0"})
        release.upgrade(*option)


def autoscaler_decides(program: str) -> None:
    with cluster(program) as release:
        release.install("--set", "replicaCount=3")
        release.upgrade("--set", "autoscaling.enabled=true")
        assert release.live("StatefulSet")["spec"]["replicas"] == 3, "switching the autoscaler on removes nodes"
        release.patch("StatefulSet", f"{NAME_IN_CHART}/scale", spec={"replicas": 5})
        release.upgrade("--set", "autoscaling.enabled=true,region=eu")
        assert release.live("StatefulSet")["spec"]["replicas"] == 5, "an upgrade undoes what the autoscaler did"


def ports_are_kept(program: str) -> None:
    """Helm 3 would lose a port without a word, so the chart refuses what Helm 4 does."""
    with cluster(program) as release:
        release.install("--set", "p2p.service.enabled=true,p2p.service.quic=false")
        option = ("--set", "p2p.service.enabled=true")
        if program == "helm 3":
            message = release.refused(*option)
            assert "p2p.service" in message and "kubectl delete service" in message, message
            release.delete("Service", f"{NAME_IN_CHART}-p2p-0")
        release.upgrade(*option)
        ports = release.live("Service", f"{NAME_IN_CHART}-p2p-0")["spec"]["ports"]
        assert {port["protocol"] for port in ports} == {"TCP", "UDP"}, ports
        release.upgrade(*option, "--set", "region=eu")
        turn = ("--set", "turn.enabled=true,turn.publicHost=turn.example,turn.service.enabled=true")
        release.upgrade(*option, *turn)
        release.upgrade(*option, *turn, "--set", "region=eu")
        if program == "helm 3":
            message = release.refused(*option, *turn, "--set", "turn.service.tcp=false")
            assert "turn.service" in message and "component=turn" in message, message


def server_refuses_fixed_fields() -> None:
    with cluster("helm 4") as release:
        release.install()
        try:
            release.patch("StatefulSet", spec={"serviceName": "other"})
        except Refused as refused:
            assert "updates to statefulset spec" in str(refused), refused
        else:
            raise AssertionError("a StatefulSet was given another serviceName")


SCENARIOS = {
    "keeps generated secrets": secrets_are_kept,
    "upgrades to every set of values": upgrades_to_every_value_set,
    "upgrades to another version of the chart": upgrades_to_another_version,
    "installs sets of values with other claims": installs_with_other_claims,
    "refuses to change claims": claims_stay,
    "refuses to remove nodes that do not evacuate themselves": serving_nodes_stay,
    "leaves blobs behind only on purpose": blobs_stay_behind_only_on_purpose,
    "names missing secrets": missing_secrets_are_named,
    "keeps ports over TCP and UDP": ports_are_kept,
    "leaves the number of nodes to the autoscaler": autoscaler_decides,
}
CHECKS = [
    Check("the API server refuses what a StatefulSet cannot change", server_refuses_fixed_fields),
    *(
        Check(f"{program} {name}", partial(run, program))
        for name, run in SCENARIOS.items()
        for program in helm.PROGRAMS
    ),
]
