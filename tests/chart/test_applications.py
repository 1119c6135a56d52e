"""A release with admission and Web Push: its keys, its ways out, and upgrades that switch both on."""

import json

import pytest

from tests.chart import helm
from tests.chart.helm import CHART, NAME, VALUE_SETS, render, variables

AUTH = "auth.enabled=true"
PROVIDER = f"{AUTH},auth.audience=chat,auth.jwks.url=https://id.example:8443/keys"
ISSUER = f"{AUTH},auth.audience=chat,auth.issuer=https://id.example:9443"
DISCOVERY = f"{ISSUER},auth.discovery=true"
OWN_KEYS = "extraEnv[0].name=RELAY_AUTH_JWKS,extraEnv[0].value=/keys"
PUSH = "webPush.contact=mailto:you@relay.example"
EGRESS = "networkPolicy.enabled=true,networkPolicy.egress[0].ports[0].port=4317"
ACCESS_LOG = "nginx.ingress.kubernetes.io/enable-access-log"


def settings(values: str) -> dict[str, str | None]:
    """The settings of both features that the pods get."""
    found = variables(helm.find(render(values), "StatefulSet"))
    return {name: value for name, value in found.items() if name.startswith(("RELAY_AUTH_", "RELAY_WEB_PUSH_"))}


def test_admission_and_push_are_off_by_default():
    assert not settings("replicaCount=1")


def test_a_provider_needs_no_secret():
    assert settings(f"{PROVIDER},auth.issuer=https://id.example/,auth.services={{mailbox}}") == {
        "RELAY_AUTH_JWKS": "https://id.example:8443/keys",
        "RELAY_AUTH_AUDIENCE": "chat",
        "RELAY_AUTH_ISSUER": "https://id.example/",
        "RELAY_AUTH_SERVICES": "mailbox",
    }


def test_discovery_needs_no_secret():
    lists = "auth.issuer={https://a.example,http://b.example},auth.audience={web,phone},auth.httpNetworks={10.0.0.0/8}"
    assert settings(f"{AUTH},auth.discovery=true,auth.audienceClaim=azp,{lists}") == {
        "RELAY_AUTH_DISCOVERY": "true",
        "RELAY_AUTH_ISSUER": "https://a.example,http://b.example",
        "RELAY_AUTH_AUDIENCE": "web,phone",
        "RELAY_AUTH_AUDIENCE_CLAIM": "azp",
        "RELAY_AUTH_HTTP_NETWORKS": "10.0.0.0/8",
    }
    assert settings(DISCOVERY.replace("https://id.example", "http://localhost")), "a sidecar needs no httpNetworks"


def test_discovery_is_only_on_request():
    assert settings(ISSUER).keys() == {"RELAY_AUTH_SECRET_FILE", "RELAY_AUTH_AUDIENCE", "RELAY_AUTH_ISSUER"}
    assert settings(rf"{ISSUER}\,https://b.example")["RELAY_AUTH_DISCOVERY"] == "false"
    both = settings(f"{DISCOVERY},auth.existingSecret=tokens")
    assert both["RELAY_AUTH_DISCOVERY"] == "true" and "RELAY_AUTH_SECRET_FILE" in both, both


def test_new_keys_restart_no_pod():
    key = {"kid": "second", "kty": "RSA", "n": "0123", "e": "AQAB"}
    options = ["--values", VALUE_SETS["application"], "--set-json", f"auth.jwks.keys={json.dumps([key])}"]
    before = helm.rendered("application")
    after = helm.parse(helm.succeed("helm4", "template", helm.RELEASE, CHART, *options))
    assert json.loads(helm.find(after, "ConfigMap", f"{NAME}-jwks")["data"]["jwks.json"]) == {"keys": [key]}
    assert helm.find(after, "StatefulSet") == helm.find(before, "StatefulSet")


def test_new_limits_restart_no_pod():
    before = helm.find(render("limits.RELAY_MAX_STORAGE_BYTES=1GB"), "StatefulSet")
    after = render("limits.RELAY_MAX_STORAGE_BYTES=2GB,limits.RELAY_RATE_LIMIT=5")
    file = helm.find(after, "ConfigMap", f"{NAME}-limits")["data"]["limits.toml"]
    assert file.splitlines() == ['RELAY_MAX_STORAGE_BYTES = "2GB"', 'RELAY_RATE_LIMIT = "5"'], file
    assert helm.find(after, "StatefulSet")["spec"] == before["spec"]
    assert "RELAY_MAX_STORAGE_BYTES" not in variables(before), "a variable would override the file"


def rules(values: str) -> dict[int, list[dict] | None]:
    """The destinations that the network policy allows for each port, where None stands for any."""
    egress = helm.find(render(f"{EGRESS},{values}"), "NetworkPolicy")["spec"]["egress"]
    return {port["port"]: rule.get("to") for rule in egress for port in rule.get("ports", [])}


def test_nodes_reach_the_regions_that_the_values_list():
    peers = "{wss://us.example,https://ap.example:7402,ws://sa.example/relay/federation,https://[2001:db8::1]:7500}"
    region = f"region=eu,federation.enabled=true,federation.existingSecret=shared,federation.peers={peers}"
    region += ",settings.RELAY_FEDERATION_INSECURE=true"
    assert rules(region) == dict.fromkeys([53, 4317, 443, 7402, 80, 7500])
    narrowed = rules(f"{region},networkPolicy.regions[0].ipBlock.cidr=192.0.2.0/24")
    assert narrowed[7402] == [{"ipBlock": {"cidr": "192.0.2.0/24"}}]


def test_nodes_reach_their_collector_their_certificate_authority_and_the_other_side_of_a_call():
    traces = "settings.RELAY_OTLP_ENDPOINT=http://collector.monitoring:4318"
    assert rules(traces)[4318] is None
    assert rules(f"{traces},networkPolicy.traces[0].ipBlock.cidr=192.0.2.0/24")[4318]
    assert "10.0.0.0/8" in rules("tls.domains={relay.example},service.type=LoadBalancer")[443][0]["ipBlock"]["except"]
    assert "10.0.0.0/8" in rules("turn.enabled=true,hostNetwork=true")[1][0]["ipBlock"]["except"]


def test_nodes_reach_push_services_and_keys():
    assert rules(AUTH).keys() == {53, 4317}, "a secret needs no way out"
    assert rules(ISSUER).keys() == {53, 4317}
    assert rules(DISCOVERY).keys() == {53, 4317, 443, 9443}
    assert rules(PROVIDER).keys() == {53, 4317, 8443}
    assert "10.0.0.0/8" in rules(PUSH)[443][0]["ipBlock"]["except"]
    listed = rules(f"{PROVIDER.replace(':8443', '')},networkPolicy.https[0].ipBlock.cidr=192.0.2.0/24")
    assert listed[443] == [{"ipBlock": {"cidr": "192.0.2.0/24"}}], listed


def test_the_ingress_has_no_access_log():
    escaped = ACCESS_LOG.replace(".", r"\.")
    cases = {"replicaCount=1": None, AUTH: "false", f"{AUTH},ingress.annotations.{escaped}=true": "true"}
    for values, expected in cases.items():
        ingress = helm.find(render(f"ingress.enabled=true,{values}"), "Ingress")
        assert ingress["metadata"].get("annotations", {}).get(ACCESS_LOG) == expected, values


def test_admission_and_push_are_added_to_a_release(release):
    release.install("--set", f"{EGRESS},ingress.enabled=true")

    release.upgrade("--reuse-values", "--set", f"{AUTH},{PUSH}")
    assert {"RELAY_AUTH_SECRET_FILE", "RELAY_WEB_PUSH_CONTACT"} <= variables(release.live("StatefulSet")).keys()
    first = release.live("Secret", f"{NAME}-auth")["data"]["auth-secret"]

    release.patch("Secret", f"{NAME}-auth", data={"auth-secondary-secret": "c2Vjb25k"})
    release.upgrade("--reuse-values", "--set", "auth.secondary=true")
    assert release.live("Secret", f"{NAME}-auth")["data"]["auth-secret"] == first, "all tokens have become invalid"

    release.upgrade("--reuse-values", "--set", f"{DISCOVERY},auth.secondary=false")
    found = variables(release.live("StatefulSet"))
    assert found["RELAY_AUTH_DISCOVERY"] == "true" and "RELAY_AUTH_SECRET_FILE" not in found, found


@pytest.mark.parametrize("values", [AUTH, PROVIDER, DISCOVERY, OWN_KEYS])
def test_a_forgotten_option_does_not_open_the_relay(release, values):
    release.install("--set", values)
    message = release.refused("--set", "replicaCount=2")
    assert "auth.enabled: the nodes require tokens" in message and "auth.services={none}" in message, message
    release.upgrade("--set", f"{values},replicaCount=2")
    release.upgrade("--set", "auth.services={none}")
    assert variables(release.live("StatefulSet"))["RELAY_AUTH_SERVICES"] == "none"
    release.upgrade("--set", "replicaCount=3")


def test_a_deleted_secondary_key_leaves_the_pods():
    """The kubelet updates no file of a volume that lacks a required key, so the deleted secret would stay in force."""
    nodes = helm.find(render(f"{AUTH},auth.secondary=true,admin.enabled=true,admin.secondary=true"), "StatefulSet")
    [volume] = nodes["spec"]["template"]["spec"]["volumes"]
    secrets = [source["secret"] for source in volume["projected"]["sources"] if "secret" in source]
    assert {item["key"]: secret.get("optional", False) for secret in secrets for item in secret["items"]} == {
        "cluster-secret": False,
        "auth-secret": False,
        "auth-secondary-secret": True,
        "admin-token": False,
        "admin-secondary-token": True,
    }
