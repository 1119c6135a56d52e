"""The rendered objects agree with one another, and with the files that they are made of."""

import re

import pytest
import yaml

from tests.chart import helm
from tests.chart.helm import CHART, NAME, VALUE_SETS, render
from tests.chart.settings import settings_schema
from tests.harness.tools import ROOT

SETTING = re.compile(r"\bRELAY_[A-Z0-9_]+\b")


def test_the_command_in_the_readme_installs_three_nodes_from_the_image_that_it_names():
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    [values] = re.findall(r"^helm install relay helm/waystation --set (\S+)$", readme, re.MULTILINE)
    nodes = helm.find(render(values), "StatefulSet")
    assert (nodes["spec"]["replicas"], helm.container(nodes)["image"]) == (3, "registry.example/waystation:v1")


def test_monitoring_files_are_unchanged():
    objects = helm.rendered("monitoring")
    dashboards = {name: text for item in objects if item["kind"] == "ConfigMap" for name, text in item["data"].items()}
    assert dashboards == {
        path.name: path.read_text(encoding="utf-8").rstrip() for path in CHART.glob("dashboards/*.json")
    }
    alerts = yaml.safe_load((CHART / "alerts.yaml").read_text(encoding="utf-8"))
    assert helm.find(objects, "PrometheusRule")["spec"] == alerts


@pytest.mark.parametrize("values", VALUE_SETS)
def test_services_select_nodes_only(values):
    objects = helm.rendered(values)
    nodes = next(item for item in objects if item["kind"] == "StatefulSet")["spec"]["template"]["metadata"]["labels"]
    others = [item["metadata"]["labels"] for item in objects if item["kind"] == "Pod"]
    selectors = [item["spec"]["selector"] for item in objects if item["kind"] == "Service"]
    for selector in selectors:
        # Kubernetes adds the pod's name to its labels.
        labels = nodes | {"statefulset.kubernetes.io/pod-name": selector.get("statefulset.kubernetes.io/pod-name")}
        assert selector.items() <= labels.items(), f"{selector} selects no node"
        assert not any(selector.items() <= other.items() for other in others), f"{selector} selects the pod of a test"


def test_resizing_the_memory_restarts_a_node():
    objects = helm.rendered("monitoring")
    node = helm.container(helm.find(objects, "StatefulSet"))
    assert node["resizePolicy"] == [{"resourceName": "memory", "restartPolicy": "RestartContainer"}]


def test_long_drains_raise_no_alert():
    for option, seconds, wait in [
        ("--set", "3600", "65m"),
        ("--set-string", "3600", "65m"),
        ("--set", "0", "30m"),
        ("--set", "null", "30m"),
    ]:
        objects = render("metrics.prometheusRule.enabled=true", option, f"drainTimeoutSeconds={seconds}")
        groups = helm.find(objects, "PrometheusRule")["spec"]["groups"]
        rules = {rule["alert"]: rule for group in groups for rule in group["rules"]}
        assert rules["WaystationNodeDrains"]["for"] == wait, (option, seconds)


def test_compaction_fits_into_a_volume_without_a_claim():
    nodes = next(o for o in helm.rendered("ephemeral") if o["kind"] == "StatefulSet")
    data = next(v for v in nodes["spec"]["template"]["spec"]["volumes"] if v["name"] == "data")
    assert int(data["emptyDir"]["sizeLimit"]) == 2 << 30, "twice the size of the data"


def test_the_disk_reserve_is_left_in_any_spelling():
    for reserve in ["1073741824", "1.073741824e+09", "1GiB", "1_024 mib"]:
        objects = render("persistence.size=10Gi", "--set-string", f"settings.RELAY_DISK_RESERVE_BYTES={reserve}")
        room = helm.variables(helm.find(objects, "StatefulSet"))["RELAY_MAX_STORAGE_BYTES"]
        assert int(room) == 7 << 30, reserve


def test_port_443_leads_to_the_tls_port():
    objects = helm.rendered("load-balancer")
    for name in [NAME, "relay-waystation-p2p-2"]:
        ports = helm.find(objects, "Service", name)["spec"]["ports"]
        assert {port["port"]: port["targetPort"] for port in ports}[443] == "tls", name
    assert {"name": "tls", "containerPort": 8443} in helm.container(helm.find(objects, "StatefulSet"))["ports"]
    rules = helm.find(objects, "NetworkPolicy")["spec"]["ingress"]
    assert any({"port": "tls"} in rule["ports"] and "from" not in rule for rule in rules), rules
    variables = helm.variables(helm.find(objects, "StatefulSet"))
    assert variables["RELAY_TLS_LISTEN_ADDR"] == "[::]:8443"
    assert variables["RELAY_TLS_PUBLIC_ADDR"] == "$(POD_NAME).relay.example:443", "clients are told the Service's port"


@pytest.mark.parametrize(
    ("values", "ports", "serves_plain"),
    [
        ("service.type=LoadBalancer", {443}, False),
        ("service.type=NodePort", {443}, False),
        ("service.type=ClusterIP", {443, 8080}, False),
        ("service.type=LoadBalancer,service.port=80", {443, 80}, False),
        ("service.type=LoadBalancer,tls.allowPlain=true", {443, 8080}, True),
        ("service.type=LoadBalancer,service.port=80,ingress.enabled=true", {443}, True),
        ("service.type=NodePort,httpRoute.enabled=true,httpRoute.parentRefs[0].name=gateway", {443}, True),
        ("service.type=ClusterIP,ingress.enabled=true", {443, 8080}, True),
    ],
)
def test_with_tls_only_those_who_ask_get_the_plain_port(values, ports, serves_plain):
    objects = render(f"tls.domains={{relay.example}},{values}")
    assert {port["port"] for port in helm.find(objects, "Service")["spec"]["ports"]} == ports
    assert ("RELAY_LISTEN_ADDR" in helm.variables(helm.find(objects, "StatefulSet"))) == serves_plain

    # Proxies and `helm test` must find the port at the Service that they name.
    users = str([item["spec"] for item in objects if item["kind"] in ("Ingress", "HTTPRoute", "Pod")])
    named = set(re.findall(rf"(?:'name': '|http://)({NAME}(?:-plain)?)[':]", users))
    assert bool(named) == serves_plain, users
    for name in named:
        service = helm.find(objects, "Service", name)["spec"]
        assert "http" in [port["name"] for port in service["ports"]]
        assert service["type"] == "ClusterIP" or "allowPlain" in values


@pytest.mark.parametrize("values", VALUE_SETS)
def test_no_setting_is_empty(values):
    """A node does not start with an empty lock."""
    for nodes in (item for item in helm.rendered(values) if item["kind"] == "StatefulSet"):
        assert not [name for name, value in helm.variables(nodes).items() if value == ""]


def test_a_variable_without_a_value_does_not_become_a_secret():
    """Go prints a missing value as `<nil>`, which anybody could present as the token."""
    nodes = helm.find(render("extraEnv[0].name=RELAY_METRICS_TOKEN"), "StatefulSet")
    assert helm.variables(nodes)["RELAY_METRICS_TOKEN"] == ""


def test_nodes_with_one_peer_id_share_the_service():
    for values, is_shared in {"one-peer-id": True, "default": False}.items():
        objects = helm.rendered(values)
        ports = helm.find(objects, "Service")["spec"]["ports"]
        assert ({"name": "p2p", "port": 4001, "targetPort": "p2p"} in ports) == is_shared, values
        assert ("RELAY_P2P_KEY_FILE" in helm.variables(helm.find(objects, "StatefulSet"))) == is_shared, values


def test_enabled_services_are_listed():
    for values, expected in {
        "p2p.enabled=false": None,
        "vault.enabled=false": "mailbox,p2p",
        "mailbox.enabled=false,turn.existingSecret=turn,turn.publicHost=turn.example": "vault,p2p,turn",
        "vault.enabled=false,mailbox.enabled=false,p2p.enabled=false,turn.enabled=true": "turn",
    }.items():
        objects = render(values)
        assert helm.variables(helm.find(objects, "StatefulSet")).get("RELAY_SERVICES") == expected, values


def test_the_chart_names_only_settings_that_exist():
    # The variable that names the settings file is not itself a setting.
    known = {*settings_schema()["properties"], "RELAY_CONFIG"}
    for path in [*CHART.glob("templates/**/*"), *VALUE_SETS.values(), CHART / "values.yaml"]:
        if path.is_file():
            unknown = set(SETTING.findall(path.read_text(encoding="utf-8"))) - known
            assert not unknown, f"{path.name} has settings that the relay has not: {unknown}"


def test_fixed_settings_are_refused():
    """Otherwise `settings` would be passed over in silence."""
    fixed = settings_of("_settings.tpl", "fixedSettings")
    silent = fixed - settings_of("_checks.tpl", "ownedSettings")
    assert fixed and not silent, f"settings.{silent} would have no effect"


def settings_of(template: str, definition: str) -> set[str]:
    """The settings that a definition in a template begins lines with."""
    text = (CHART / "templates" / template).read_text(encoding="utf-8")
    block = text.split(f'define "waystation.{definition}"')[1].split("{{- define")[0]
    return set(re.findall(r"^(RELAY_\w+):", block, re.MULTILINE))
