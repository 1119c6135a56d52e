"""A company adapts the pods, uses the chart as a part of its own, and renders it without a cluster."""

import json
import shutil
import tempfile
from pathlib import Path

from tests.chart import helm
from tests.chart.helm import CHART, NAME

DELETE = {"$patch": "delete"}


def as_subchart(program, values, *options, shared=None):
    with tempfile.TemporaryDirectory() as parent:
        shutil.copytree(CHART, f"{parent}/charts/waystation")
        Path(parent, "Chart.yaml").write_text("{apiVersion: v2, name: company, version: 1.0.0}")
        Path(parent, "values.yaml").write_text(json.dumps({"waystation": values, "global": shared or {}}))
        return helm.parse(helm.succeed(program, "template", helm.RELEASE, parent, *options))


def pods(objects):
    """The pods of the nodes, of the Job and of the test."""
    by_kind = {item["kind"]: item for item in objects}
    return [by_kind["StatefulSet"]["spec"]["template"], by_kind["Job"]["spec"]["template"], by_kind["Pod"]]


def test_fragments_are_merged(program):
    variable = {"name": "RELAY_LOG_FORMAT", "valueFrom": {"configMapKeyRef": {"name": "company", "key": "format"}}}
    mount, sidecar = {"name": "data", "mountPath": "/more"}, {"name": "agent", "image": "agent", "args": ["a"]}
    relay = {"name": "waystation", "env": [variable], "volumeMounts": [mount], "lifecycle": DELETE,
             "ports": [{"name": "p2p"} | DELETE], "securityContext": {"readOnlyRootFilesystem": False}}
    spec = {"containers": [sidecar, relay], "securityContext": {"$patch": "replace", "runAsUser": 1000680000},
            "topologySpreadConstraints": DELETE, "volumes": []}
    claim = {"metadata": {"name": "data", "annotations": {"backup": "daily"}}}
    merge = {"pod": {"metadata": {"annotations": {"mesh": True}}, "spec": spec},
             "statefulSet": {"spec": {"minReadySeconds": 0, "volumeClaimTemplates": [claim]}}}
    objects = as_subchart(program, {"merge": merge})

    expected = helm.find(as_subchart(program, {}), "StatefulSet")["spec"] | {"minReadySeconds": 0}
    expected["volumeClaimTemplates"][0] |= claim
    expected["template"]["metadata"]["annotations"] = {"mesh": "true"}
    pod = expected["template"]["spec"]
    [container] = pod["containers"]
    pod |= {"containers": [container, sidecar], "securityContext": {"runAsUser": 1000680000}}
    del pod["topologySpreadConstraints"], container["lifecycle"], container["ports"][-1]
    container["env"] = [variable if old["name"] == variable["name"] else old for old in container["env"]]
    container["volumeMounts"].append(mount)
    container["securityContext"]["readOnlyRootFilesystem"] = False
    assert helm.find(objects, "StatefulSet")["spec"] == expected
    for other in pods(objects)[1:]:
        assert other["metadata"]["annotations"]["mesh"] == "true"
        assert len(other["spec"]["containers"]) == 1 and other["spec"]["securityContext"] == pod["securityContext"]


def test_a_null_removes_a_field(program):
    """The chart is not a subchart here, because Helm 4.2 drops a null from the values of a parent."""
    values = "merge.pod.spec.topologySpreadConstraints=null"
    objects = helm.parse(helm.succeed(program, "template", helm.RELEASE, CHART, "--set", values))
    assert "topologySpreadConstraints" not in pods(objects)[0]["spec"]


def test_global_values_are_followed(program):
    shared = {"imageRegistry": "mirror.example/all/", "imagePullSecrets": ["a", {"name": "b"}]}
    for repository in ("team/relay", "registry:5000/team/relay", "mirror.example/all/team/relay"):
        values = {"image": {"repository": repository, "tag": "v1"}, "imagePullSecrets": [{"name": "a"}]}
        for pod in pods(as_subchart(program, values, shared=shared)):
            assert pod["spec"]["containers"][0]["image"] == "mirror.example/all/team/relay:v1"
            assert pod["spec"]["imagePullSecrets"] == [{"name": "a"}, {"name": "b"}]


def test_the_role_follows_the_account(program):
    for account, name in [({}, "default"), ({"create": True}, NAME), ({"name": "ours"}, "ours")]:
        objects = as_subchart(program, {"serviceAccount": account})
        assert pods(objects)[0]["spec"]["serviceAccountName"] == name
        assert helm.find(objects, "RoleBinding", f"{NAME}-scale")["subjects"][0]["name"] == name
        created = [item["metadata"]["name"] for item in objects if item["kind"] == "ServiceAccount"]
        assert (name in created) == ("create" in account)
    powerless = json.dumps(as_subchart(program, {"evacuationTimeoutSeconds": 0, "clusterSecret": {"existingSecret": "a"}}))
    assert not any(word in powerless for word in ('"Role"', '"Job"', "serviceAccountToken", "RELAY_KUBERNETES"))


def test_the_job_ends_even_if_its_pod_never_starts(program):
    [job] = (item for item in as_subchart(program, {}) if item["kind"] == "Job")
    assert job["spec"]["activeDeadlineSeconds"] <= 600


def test_a_route_has_timeouts_only_on_request(program):
    route = {"enabled": True, "parentRefs": [{"name": "public"}]}
    for timeouts in ({}, {"timeouts": {"request": "90s"}}):
        [rule] = helm.find(as_subchart(program, {"httpRoute": route | timeouts}), "HTTPRoute")["spec"]["rules"]
        assert rule.get("timeouts") == timeouts.get("timeouts")


def test_openshift_assigns_the_ids(program):
    for pod in pods(as_subchart(program, {}, "--api-versions", "security.openshift.io/v1")):
        assert not {"runAsUser", "runAsGroup", "fsGroup"} & pod["spec"]["securityContext"].keys()


def test_rendering_twice_gives_the_same(program):
    values = {"admin": {"enabled": True}, "auth": {"enabled": True, "secondary": True}}
    assert as_subchart(program, values) == as_subchart(program, values)


def test_the_test_may_leave_its_pod(program):
    rule = {"ports": [{"port": 15012}]}
    objects = as_subchart(program, {"networkPolicy": {"enabled": True, "egress": [rule]}})
    policy, (node, _, test) = helm.find(objects, "NetworkPolicy", f"{NAME}-test")["spec"], pods(objects)
    assert policy["podSelector"]["matchLabels"].items() <= test["metadata"]["labels"].items()
    assert {"to": [{"podSelector": {"matchLabels": node["metadata"]["labels"]}}]} in policy["egress"]
    assert rule in policy["egress"]
