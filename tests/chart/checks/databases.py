"""A release with several databases: each has its own pods, and no upgrade moves a pod or leaves blobs behind."""

from functools import partial

import helm
from check import Check
from checks.postgres import EGRESS, POSTGRES, put_secret, render, variables
from checks.releases import NAME_IN_CHART, Release, cluster
from paths import CHART

SECOND = f"{NAME_IN_CHART}-b"
ONE = f"{POSTGRES},replicaCount=2"
TWO = f"{ONE},postgres.databases.b.existingSecret=db-b"
ONLY_SECOND = f"{TWO},postgres.existingSecret="
AUTOSCALING = "autoscaling.enabled=true,autoscaling.scaleDown=true"


def groups(objects: list[dict]) -> dict[str, dict]:
    return {item["metadata"]["name"]: item for item in objects if item["kind"] == "StatefulSet"}


def database_secrets(nodes: dict) -> set[str]:
    volume = next(volume for volume in nodes["spec"]["template"]["spec"]["volumes"] if volume["name"] == "secrets")
    return {source["secret"]["name"] for source in volume["projected"]["sources"]} - {f"{NAME_IN_CHART}-cluster"}


def selects(selector: dict, nodes: dict) -> bool:
    labels = nodes["spec"]["template"]["metadata"]["labels"]
    absent = [term["key"] for term in selector.get("matchExpressions", []) if term["operator"] == "DoesNotExist"]
    return selector["matchLabels"].items() <= labels.items() and not labels.keys() & absent


def each_group_has_its_own_database() -> None:
    first, second = groups(helm.rendered("helm 4", CHART / "ci" / "two-databases-values.yaml")).values()
    assert [database_secrets(nodes) for nodes in (first, second)] == [{"db-app", "db-ca"}, {"db-b-app", "db-b-ca"}]
    assert [nodes["spec"]["replicas"] for nodes in (first, second)] == [2, 3]
    assert variables(first)["RELAY_MAX_STORAGE_BYTES"] == "10GiB"
    assert variables(second) == variables(first) | {"RELAY_MAX_STORAGE_BYTES": "20GiB"}, "they form one cluster"


def pods_stay_as_they_are() -> None:
    before = groups(render(TWO))
    assert groups(render(ONE))[NAME_IN_CHART] == before[NAME_IN_CHART]
    for change in ("postgres.databases.a.existingSecret=db-a", "replicaCount=7", AUTOSCALING):
        after = groups(render(f"{TWO},{change}"))
        for name, nodes in before.items():
            assert after[name]["spec"]["template"] == nodes["spec"]["template"], f"{change} restarts {name}"
    assert groups(render(ONLY_SECOND)) == {SECOND: before[SECOND]}


def shared_objects_cover_all_groups() -> None:
    objects = render(f"{TWO},replicaCount=1,p2p.service.enabled=true,{EGRESS}")
    selectors = [
        {"matchLabels": helm.find(objects, "Service", NAME_IN_CHART)["spec"]["selector"]},
        {"matchLabels": helm.find(objects, "Service", f"{NAME_IN_CHART}-headless")["spec"]["selector"]},
        helm.find(objects, "PodDisruptionBudget", NAME_IN_CHART)["spec"]["selector"],
        helm.find(objects, "NetworkPolicy", NAME_IN_CHART)["spec"]["podSelector"],
    ]
    test = helm.find(objects, "Pod", f"{NAME_IN_CHART}-test")["spec"]["containers"][0]["command"]
    for name in (NAME_IN_CHART, SECOND):
        assert all(selects(selector, groups(objects)[name]) for selector in selectors), name
        assert list(helm.find(objects, "Service", f"{name}-p2p-0")["spec"]["selector"].values()) == [f"{name}-0"]
        assert f"http://{name}-0.{NAME_IN_CHART}-headless:9090/problems" in test, test
    policy = helm.find(render(f"{ONLY_SECOND},{EGRESS}"), "NetworkPolicy", NAME_IN_CHART)
    assert {"ports": [{"port": 5432}]} in policy["spec"]["egress"]


def each_autoscaler_counts_its_own_pods() -> None:
    objects = render(f"{TWO},{AUTOSCALING}")
    for name in (NAME_IN_CHART, SECOND):
        target = helm.find(objects, "HorizontalPodAutoscaler", name)["spec"]["scaleTargetRef"]["name"]
        selector = groups(objects)[target]["spec"]["selector"]
        assert [other for other, nodes in groups(objects).items() if selects(selector, nodes)] == [name]


def a_shared_mistake_is_reported_once() -> None:
    message = helm.fail("helm 4", "template", helm.RELEASE, CHART, "--set", f"{TWO},httpRoute.enabled=true")
    assert message.count("a route needs a gateway") == 1, message


def put_pods(release: Release, group: str, *readiness: bool) -> None:
    for index, is_ready in enumerate(readiness):
        release.put_pod(index, ready=is_ready, group=group)


def put_secrets(release: Release) -> None:
    put_secret(release)
    release.put("Secret", "db-b", data={"uri": "cG9zdGdyZXM6Ly9kYi1i"})


def live_groups(release: Release) -> list[str]:
    return release.server.names("StatefulSet")


def adds_and_retires(program: str) -> None:
    with cluster(program) as release:
        put_secret(release)
        release.install("--set", ONE)
        assert "postgres.databases.b.existingSecret: there is no Secret db-b" in release.refused("--set", TWO)
        put_secrets(release)
        release.upgrade("--set", TWO)
        for group, without in ((SECOND, ONE), (NAME_IN_CHART, ONLY_SECOND)):
            put_pods(release, group, False, True)
            assert f"still serve: {group}-1;" in release.refused("--set", without)
            put_pods(release, group, False, False)
            release.upgrade("--set", without)
            assert group not in live_groups(release) and len(live_groups(release)) == 1, live_groups(release)
            release.upgrade("--set", TWO)


def keeps_stopped_nodes(program: str) -> None:
    with cluster(program) as release:
        put_secrets(release)
        release.install("--set", f"{TWO},replicaCount=0")
        assert "its nodes are stopped" in release.refused("--set", ONE)
        assert f"set it to {NAME_IN_CHART}\n" in release.refused("--set", f"{TWO},fullnameOverride=other")
        release.upgrade("--set", f"{ONE},leaveBlobsBehind=true")


def adds_under_autoscaling(program: str) -> None:
    with cluster(program) as release:
        put_secrets(release)
        release.install("--set", f"{ONE},{AUTOSCALING}")
        release.patch("HorizontalPodAutoscaler", f"{NAME_IN_CHART}/status", status={"desiredReplicas": 5})
        assert f"{NAME_IN_CHART} --cascade=orphan" in release.refused("--set", f"{TWO},{AUTOSCALING}")
        release.delete("StatefulSet")
        release.upgrade("--set", f"{TWO},{AUTOSCALING}")
        release.patch("StatefulSet", f"{SECOND}/scale", spec={"replicas": 4})
        release.upgrade("--set", f"{TWO},{AUTOSCALING},region=eu")
        assert [release.live("StatefulSet", name)["spec"]["replicas"] for name in (NAME_IN_CHART, SECOND)] == [5, 4]
        # The selector stays as it is, or Kubernetes would refuse this.
        release.upgrade("--set", f"{ONE},{AUTOSCALING}")


SCENARIOS = {
    "adds a database, and retires either": adds_and_retires,
    "keeps a database whose nodes are stopped": keeps_stopped_nodes,
    "adds a database under autoscaling": adds_under_autoscaling,
}
CHECKS = [
    Check("the pods of each database get its Secrets and settings only", each_group_has_its_own_database),
    Check("no pod changes when databases or nodes come and go", pods_stay_as_they_are),
    Check("Services, policies and the test cover the nodes of all databases", shared_objects_cover_all_groups),
    Check("the autoscaler of each database counts its own pods", each_autoscaler_counts_its_own_pods),
    Check("a mistake that all databases share is reported once", a_shared_mistake_is_reported_once),
    *(
        Check(f"{program} {name}", partial(run, program))
        for name, run in SCENARIOS.items()
        for program in helm.PROGRAMS
    ),
]
