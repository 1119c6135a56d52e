"""Helm installs, upgrades and uninstalls the chart against a real API server."""


import pytest
import yaml

from tests.chart import helm, released
from tests.chart.api import KINDS, Refused, path_of
from tests.chart.helm import CHART, NAME, VALUE_SETS
from tests.chart.release import Release

# A release cannot be upgraded to these, because volume claims cannot be changed, or not from them in one step.
INSTALLED_ALONE = ["ephemeral", "everything-else", "postgres", "two-databases"]
# The section of the values, the end of the Secret's name, and its two keys.
GENERATED = [
    ("clusterSecret", "cluster", "cluster-secret", "cluster-secondary-secret"),
    ("auth", "auth", "auth-secret", "auth-secondary-secret"),
    ("admin", "admin", "admin-token", "admin-secondary-token"),
]


def test_secrets_are_kept(release):
    release.install("--set", "admin.enabled=true")
    made = generated_secrets(release)
    release.upgrade("--set", "admin.enabled=true,replicaCount=3")
    assert generated_secrets(release) == made, "an upgrade has made other secrets"
    release.uninstall()
    assert generated_secrets(release) == made, "uninstalling has changed secrets"
    release.install("--set", "admin.enabled=true")
    assert generated_secrets(release) == made, "a new release has made other secrets"


def test_no_rollback_brings_back_a_replaced_secret(release):
    """The second revision uses another key. None of them needs a Role."""
    values = "admin.enabled=true,evacuationTimeoutSeconds=0"
    release.install("--set", values)
    release.patch("Secret", f"{NAME}-admin", data={"admin-secondary-token": "c2Vjb25k"})
    release.upgrade("--set", f"{values},admin.secondary=true")
    release.upgrade("--set", values)
    release.patch("Secret", f"{NAME}-admin", data={"admin-token": "bmV3", "admin-secondary-token": "bmV3"})
    release.patch("Secret", f"{NAME}-cluster", data={"cluster-secret": "bmV3"})
    replaced = generated_secrets(release)
    for revision in ("1", "2", "3"):
        helm.succeed(release.program, "rollback", helm.RELEASE, revision, *release.options)
        assert generated_secrets(release) == replaced, revision
    assert not release.server.names("Role")


@pytest.mark.parametrize(("section", "suffix", "first", "second"), GENERATED)
def test_helm_never_writes_a_secret_that_exists(release, section, suffix, first, second):
    """To write a hook, Helm deletes it first, so an upgrade that failed in between would lose the secret."""
    name, values = f"{NAME}-{suffix}", ("--set", "admin.enabled=true,auth.enabled=true")
    secondary = ("--set", f"{section}.secondary=true")
    release.install(*values)
    made = release.live("Secret", name)
    message = release.refused(*values, *secondary)
    assert f"{section}.secondary: the Secret {name} has no {second}" in message and "kubectl patch" in message, message
    assert release.live("Secret", name) == made

    release.patch("Secret", name, data={second: "c2Vjb25k"})
    patched = release.live("Secret", name)
    release.upgrade(*values, *secondary)
    assert release.live("Secret", name) == patched

    release.patch("Secret", name, data={first: ""})
    assert f"the Secret {name} has no {first}" in release.refused(*values)
    release.delete("Secret", name)
    assert f"the nodes use the Secret {name}, which is gone" in release.refused(*values)


def generated_secrets(release: Release) -> list[dict]:
    return [release.live("Secret", f"{NAME}-{name}")["data"] for name in ("cluster", "admin")]


def test_upgrades_to_every_value_set(release):
    release.install("--set", "admin.enabled=true,auth.enabled=true")
    for _, suffix, _, second in GENERATED:
        release.patch("Secret", f"{NAME}-{suffix}", data={second: "c2Vjb25k"})
    for case, values in VALUE_SETS.items():
        if case not in INSTALLED_ALONE:
            has_tokens = "auth" in (yaml.safe_load(values.read_text(encoding="utf-8")) or {})
            opening = () if has_tokens else ("--set", "auth.services={none}")
            compare(release, case, release.upgrade("--values", values, *opening))
    release.uninstall()
    left = [name for kind in KINDS if kind != "Secret" for name in release.server.names(kind)]
    assert not left, f"an uninstalled release leaves {left}"


@pytest.mark.parametrize("name", INSTALLED_ALONE)
def test_installs_with_other_claims(release, name):
    release.install("--values", VALUE_SETS[name])
    compare(release, name, release.upgrade("--values", VALUE_SETS[name], "--set", "podAnnotations.changed=yes"))


@pytest.mark.parametrize("option", ["--reuse-values", "--reset-then-reuse-values"])
def test_upgrades_from_the_released_chart_and_rolls_back(release, option, tmp_path):
    release.chart = released.chart(tmp_path)
    first = release.install("--set", "admin.enabled=true,replicaCount=3")
    made = generated_secrets(release)
    release.chart = CHART
    compare(release, option, release.upgrade(option))
    assert generated_secrets(release) == made, "the upgrade has made other secrets"
    helm.succeed(release.program, "rollback", helm.RELEASE, *release.options)
    compare(release, "rollback", first)
    assert generated_secrets(release) == made, "the rollback has made other secrets"


def test_the_released_chart_with_default_values_upgrades_without_a_step(release, tmp_path):
    release.chart = released.chart(tmp_path)
    release.install()
    secret, ports = release.live("Secret", f"{NAME}-cluster"), release.live("Service")["spec"]["ports"]
    release.chart = CHART
    compare(release, "defaults", release.upgrade())
    assert (release.live("Secret", f"{NAME}-cluster"), release.live("Service")["spec"]["ports"]) == (secret, ports)


def test_an_upgrade_takes_the_plain_port_off_the_load_balancer(release, tmp_path):
    release.chart = released.chart(tmp_path)
    release.install("--set", "service.type=LoadBalancer,tls.domains={relay.example}")
    release.chart = CHART
    for options, expected in (((), {443}), (("--set", "tls.allowPlain=true"), {443, 8080})):
        release.upgrade("--reuse-values", *options)
        assert {port["port"] for port in release.live("Service")["spec"]["ports"]} == expected


def test_upgrades_to_another_version(release, tmp_path):
    """A version in a field that cannot be changed would fail here."""
    release.install()
    versions = ["--version", "9.8.7", "--app-version", "9.8.7"]
    helm.succeed(release.program, "package", CHART, *versions, "--destination", tmp_path)
    release.chart = tmp_path / "waystation-9.8.7.tgz"
    release.upgrade()
    image = helm.container(release.live("StatefulSet"))["image"]
    assert image == "ghcr.io/waystation-relay/waystation:9.8.7", image


def compare(release: Release, case: str, wanted: list[dict]) -> None:
    """Checks that a patch has led to the rendered objects."""
    for item in wanted:
        live = release.server.call("GET", path_of(item))
        metadata = item["metadata"] | {"resourceVersion": live["metadata"]["resourceVersion"]}
        # A dry run of replacing the object adds the server's defaults to what was rendered.
        expected = release.server.call("PUT", f"{path_of(item)}?dryRun=All", item | {"metadata": metadata})
        parts = [part for part in expected if part != "metadata" and live.get(part) != expected[part]]
        assert not parts, f"{case}: {item['kind']} {metadata['name']} has another {parts}: {live}, not {expected}"


def test_claims_cannot_be_changed(release):
    release.install()
    release.upgrade("--set", "persistence.size=10240Mi")
    for value in ("persistence.size=20Gi", "persistence.storageClass=fast", "persistence.enabled=false"):
        message = release.refused("--set", value)
        assert value.split("=")[0] in message and "Enlarge volumes" in message, message
    message = release.refused("--set", "nameOverride=other")
    assert (
        "fullnameOverride: an upgrade cannot rename nodes" in message and f"set it to {NAME}" in message
    ), message
    message = release.refused("--set", f"nameOverride=other,fullnameOverride={NAME}")
    assert "nameOverride: an upgrade cannot change it; set it to waystation" in message, message
    # As the README says, after the claims have been edited.
    release.delete("StatefulSet")
    release.upgrade("--set", "persistence.size=20Gi")


def test_nodes_that_do_not_evacuate_are_not_removed(release):
    old = "evacuationTimeoutSeconds=0"
    release.install("--set", f"replicaCount=5,{old}")
    release.patch("StatefulSet", f"{NAME}/status", status={"replicas": 5, "readyReplicas": 4})
    assert "4 nodes serve, and they do not evacuate" in release.refused("--set", "replicaCount=3")
    release.upgrade("--set", f"replicaCount=4,{old}")
    release.upgrade("--set", "replicaCount=3,leaveBlobsBehind=true")
    assert "3 nodes serve" in release.refused("--set", f"replicaCount=2,{old}")
    release.upgrade("--set", "replicaCount=2")
    release.upgrade("--set", f"replicaCount=0,{old}")


def test_blobs_stay_behind_only_on_purpose(release):
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    release.put("PersistentVolumeClaim", f"data-{NAME}-2", spec=claim)
    message = release.command(helm.fail, "install")
    assert f"data-{NAME}-2; set it to 3" in message, message
    release.install("--set", "replicaCount=2,leaveBlobsBehind=true")


def test_missing_secrets_are_named(release):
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


def test_the_autoscaler_decides_the_number_of_nodes(release):
    release.install("--set", "replicaCount=3")
    release.upgrade("--set", "autoscaling.enabled=true")
    assert release.live("StatefulSet")["spec"]["replicas"] == 3, "switching the autoscaler on removes nodes"
    release.patch("StatefulSet", f"{NAME}/scale", spec={"replicas": 5})
    release.upgrade("--set", "autoscaling.enabled=true,region=eu")
    assert release.live("StatefulSet")["spec"]["replicas"] == 5, "an upgrade undoes what the autoscaler did"


def test_ports_are_kept(release):
    """Helm 3 would lose a port without a word, so the chart refuses what Helm 4 does."""
    release.install("--set", "p2p.service.enabled=true,p2p.service.quic=false")
    option = ("--set", "p2p.service.enabled=true")
    if release.program == "helm3":
        message = release.refused(*option)
        assert "p2p.service" in message and "kubectl delete service" in message, message
        release.delete("Service", f"{NAME}-p2p-0")
    release.upgrade(*option)
    ports = release.live("Service", f"{NAME}-p2p-0")["spec"]["ports"]
    assert {port["protocol"] for port in ports} == {"TCP", "UDP"}, ports
    release.upgrade(*option, "--set", "region=eu")
    turn = ("--set", "turn.enabled=true,turn.publicHost=turn.example,turn.service.enabled=true")
    release.upgrade(*option, *turn)
    release.upgrade(*option, *turn, "--set", "region=eu")
    if release.program == "helm3":
        message = release.refused(*option, *turn, "--set", "turn.service.tcp=false")
        assert "turn.service" in message and "component=turn" in message, message


@pytest.mark.parametrize("program", ["helm4"])
def test_the_server_refuses_what_a_stateful_set_cannot_change(release):
    release.install()
    with pytest.raises(Refused, match="updates to statefulset spec"):
        release.patch("StatefulSet", spec={"serviceName": "other"})
