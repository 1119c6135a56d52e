"""The rendered objects agree with one another, and with the files that they are made of."""

import re
from functools import partial
from pathlib import Path

import yaml

import helm
from check import Check
from paths import CHART, VALUE_SETS
from settings import settings_schema

SETTING = re.compile(r"\bRELAY_[A-Z0-9_]+\b")


def monitoring_files_are_unchanged() -> None:
    objects = helm.rendered("helm 4", CHART / "ci" / "monitoring-values.yaml")
    dashboards = {name: text for item in objects if item["kind"] == "ConfigMap" for name, text in item["data"].items()}
    assert dashboards == {
        path.name: path.read_text(encoding="utf-8").rstrip() for path in CHART.glob("dashboards/*.json")
    }
    alerts = yaml.safe_load((CHART / "alerts.yaml").read_text(encoding="utf-8"))
    assert helm.find(objects, "PrometheusRule", "relay-waystation")["spec"] == alerts


def services_select_nodes_only(values: Path) -> None:
    objects = helm.rendered("helm 4", values)
    nodes = next(item for item in objects if item["kind"] == "StatefulSet")["spec"]["template"]["metadata"]["labels"]
    others = [item["metadata"]["labels"] for item in objects if item["kind"] == "Pod"]
    selectors = [item["spec"]["selector"] for item in objects if item["kind"] == "Service"]
    for selector in selectors:
        # Kubernetes adds the pod's name to its labels.
        labels = nodes | {"statefulset.kubernetes.io/pod-name": selector.get("statefulset.kubernetes.io/pod-name")}
        assert selector.items() <= labels.items(), f"{selector} selects no node"
        assert not any(selector.items() <= other.items() for other in others), f"{selector} selects the pod of a test"


def resizing_the_memory_restarts_a_node() -> None:
    objects = helm.rendered("helm 4", CHART / "ci" / "monitoring-values.yaml")
    node = helm.find(objects, "StatefulSet", "relay-waystation")["spec"]["template"]["spec"]["containers"][0]
    assert node["resizePolicy"] == [{"resourceName": "memory", "restartPolicy": "RestartContainer"}]


def long_drains_raise_no_alert() -> None:
    for option, seconds, wait in [
        ("--set", "3600", "65m"),
        ("--set-string", "3600", "65m"),
        ("--set", "0", "30m"),
        ("--set", "null", "30m"),
    ]:
        values = ["--set", "metrics.prometheusRule.enabled=true", option, f"drainTimeoutSeconds={seconds}"]
        objects = helm.parse(helm.succeed("helm 4", "template", helm.RELEASE, CHART, *values))
        groups = helm.find(objects, "PrometheusRule", "relay-waystation")["spec"]["groups"]
        rules = {rule["alert"]: rule for group in groups for rule in group["rules"]}
        assert rules["WaystationNodeDrains"]["for"] == wait, (option, seconds)


def compaction_fits_into_a_volume_without_a_claim() -> None:
    nodes = next(o for o in helm.rendered("helm 4", CHART / "ci" / "ephemeral-values.yaml") if o["kind"] == "StatefulSet")
    data = next(v for v in nodes["spec"]["template"]["spec"]["volumes"] if v["name"] == "data")
    assert int(data["emptyDir"]["sizeLimit"]) == 2 << 30, "twice the size of the data"


def the_disk_reserve_is_left_in_any_spelling() -> None:
    for reserve in ["1073741824", "1.073741824e+09", "1GiB", "1_024 mib"]:
        values = ["--set", "persistence.size=10Gi", "--set-string", f"settings.RELAY_DISK_RESERVE_BYTES={reserve}"]
        objects = helm.parse(helm.succeed("helm 4", "template", helm.RELEASE, CHART, *values))
        nodes = next(item for item in objects if item["kind"] == "StatefulSet")
        variables = nodes["spec"]["template"]["spec"]["containers"][0]["env"]
        room = next(variable["value"] for variable in variables if variable["name"] == "RELAY_MAX_STORAGE_BYTES")
        assert int(room) == 7 << 30, reserve


def container_of(objects: list[dict]) -> dict:
    return helm.find(objects, "StatefulSet", "relay-waystation")["spec"]["template"]["spec"]["containers"][0]


def variables_of(objects: list[dict]) -> dict[str, str | None]:
    return {variable["name"]: variable.get("value") for variable in container_of(objects)["env"]}


def port_443_leads_to_the_tls_port() -> None:
    objects = helm.rendered("helm 4", CHART / "ci" / "load-balancer-values.yaml")
    for name in ["relay-waystation", "relay-waystation-p2p-2"]:
        ports = helm.find(objects, "Service", name)["spec"]["ports"]
        assert {port["port"]: port["targetPort"] for port in ports}[443] == "tls", name
    assert {"name": "tls", "containerPort": 8443} in container_of(objects)["ports"]
    rules = helm.find(objects, "NetworkPolicy", "relay-waystation")["spec"]["ingress"]
    assert any({"port": "tls"} in rule["ports"] and "from" not in rule for rule in rules), rules
    variables = variables_of(objects)
    assert variables["RELAY_TLS_LISTEN_ADDR"] == "[::]:8443"
    assert variables["RELAY_TLS_PUBLIC_ADDR"] == "$(POD_NAME).relay.example:443", "clients are told the Service's port"


def nodes_with_one_peer_id_share_the_service() -> None:
    for values, is_shared in {"one-peer-id": True, "default": False}.items():
        objects = helm.rendered("helm 4", CHART / "ci" / f"{values}-values.yaml")
        ports = helm.find(objects, "Service", "relay-waystation")["spec"]["ports"]
        assert ({"name": "p2p", "port": 4001, "targetPort": "p2p"} in ports) == is_shared, values
        assert ("RELAY_P2P_KEY_FILE" in variables_of(objects)) == is_shared, values


def enabled_services_are_listed() -> None:
    for values, expected in {
        "p2p.enabled=false": None,
        # As after `--reuse-values` on a release of an earlier chart.
        "vault=null,mailbox=null,tls=null": None,
        "vault.enabled=false": "mailbox,p2p",
        "mailbox.enabled=false,turn.existingSecret=turn,turn.publicHost=turn.example": "vault,p2p,turn",
        "vault.enabled=false,mailbox.enabled=false,p2p.enabled=false,turn.enabled=true": "turn",
    }.items():
        objects = helm.parse(helm.succeed("helm 4", "template", helm.RELEASE, CHART, "--set", values))
        assert variables_of(objects).get("RELAY_SERVICES") == expected, values


def settings_exist() -> None:
    # The variable that names the settings file is not itself a setting.
    known = {*settings_schema()["properties"], "RELAY_CONFIG"}
    for path in [*CHART.glob("templates/**/*"), *VALUE_SETS, CHART / "values.yaml"]:
        if path.is_file():
            unknown = set(SETTING.findall(path.read_text(encoding="utf-8"))) - known
            assert not unknown, f"{path.name} has settings that the relay has not: {unknown}"


def fixed_settings_are_refused() -> None:
    """Otherwise `settings` would be passed over in silence."""
    fixed = settings_of("_settings.tpl", "fixedSettings")
    silent = fixed - settings_of("_checks.tpl", "ownedSettings")
    assert fixed and not silent, f"settings.{silent} would have no effect"


def settings_of(template: str, definition: str) -> set[str]:
    """The settings that a definition in a template begins lines with."""
    text = (CHART / "templates" / template).read_text(encoding="utf-8")
    block = text.split(f'define "waystation.{definition}"')[1].split("{{- define")[0]
    return set(re.findall(r"^(RELAY_\w+):", block, re.MULTILINE))


CHECKS = [
    Check("dashboards and alerts are passed on unchanged", monitoring_files_are_unchanged),
    Check("the alert for nodes that drain waits for longer than they may", long_drains_raise_no_alert),
    Check("compaction fits into a volume without a claim", compaction_fits_into_a_volume_without_a_claim),
    Check("blobs leave the disk reserve, however it is spelled", the_disk_reserve_is_left_in_any_spelling),
    Check("port 443 of the Service leads to the TLS port", port_443_leads_to_the_tls_port),
    Check("nodes with one peer id share the Service", nodes_with_one_peer_id_share_the_service),
    Check("the enabled services are listed", enabled_services_are_listed),
    Check("resizing the memory restarts a node", resizing_the_memory_restarts_a_node),
    Check("the chart names no setting that there is not", settings_exist),
    Check("settings that the chart fixes are refused", fixed_settings_are_refused),
    *(
        Check(f"Services of {values.stem} select nodes only", partial(services_select_nodes_only, values))
        for values in VALUE_SETS
    ),
]
