"""A release with several databases: each has its own pods, and no upgrade moves a pod or leaves blobs behind."""

from tests.chart import helm
from tests.chart.helm import CHART, NAME, POSTGRES, render, variables
from tests.chart.release import Release

SECOND = f"{NAME}-b"
ONE = f"{POSTGRES},replicaCount=2"
TWO = f"{ONE},postgres.databases.b.existingSecret=db-b"
ONLY_SECOND = f"{TWO},postgres.existingSecret="
EGRESS = "networkPolicy.enabled=true,networkPolicy.egress[0].ports[0].port=443"
AUTOSCALING = "autoscaling.enabled=true,autoscaling.scaleDown=true"


def groups(objects: list[dict]) -> dict[str, dict]:
    return {item["metadata"]["name"]: item for item in objects if item["kind"] == "StatefulSet"}


def database_secrets(nodes: dict) -> set[str]:
    volume = next(volume for volume in nodes["spec"]["template"]["spec"]["volumes"] if volume["name"] == "secrets")
    return {source["secret"]["name"] for source in volume["projected"]["sources"]} - {f"{NAME}-cluster"}


def selects(selector: dict, nodes: dict) -> bool:
    labels = nodes["spec"]["template"]["metadata"]["labels"]
    absent = [term["key"] for term in selector.get("matchExpressions", []) if term["operator"] == "DoesNotExist"]
    return selector["matchLabels"].items() <= labels.items() and not labels.keys() & absent


def test_each_group_has_its_own_database():
    first, second = groups(helm.rendered("two-databases")).values()
    assert [database_secrets(nodes) for nodes in (first, second)] == [{"db-app", "db-ca"}, {"db-b-app", "db-b-ca"}]
    assert [nodes["spec"]["replicas"] for nodes in (first, second)] == [2, 3]
    assert variables(first)["RELAY_MAX_STORAGE_BYTES"] == "10GiB"
    assert variables(second) == variables(first) | {"RELAY_MAX_STORAGE_BYTES": "20GiB"}, "they form one cluster"


def test_no_pod_changes_when_databases_or_nodes_come_and_go():
    before = groups(render(TWO))
    assert groups(render(ONE))[NAME] == before[NAME]
    for change in ("postgres.databases.a.existingSecret=db-a", "replicaCount=7", AUTOSCALING):
        after = groups(render(f"{TWO},{change}"))
        for name, nodes in before.items():
            assert after[name]["spec"]["template"] == nodes["spec"]["template"], f"{change} restarts {name}"
    assert groups(render(ONLY_SECOND)) == {SECOND: before[SECOND]}


def test_shared_objects_cover_all_groups():
    objects = render(f"{TWO},replicaCount=1,p2p.service.enabled=true,{EGRESS}")
    selectors = [
        {"matchLabels": helm.find(objects, "Service")["spec"]["selector"]},
        {"matchLabels": helm.find(objects, "Service", f"{NAME}-headless")["spec"]["selector"]},
        helm.find(objects, "PodDisruptionBudget")["spec"]["selector"],
        helm.find(objects, "NetworkPolicy")["spec"]["podSelector"],
    ]
    test = helm.find(objects, "Pod", f"{NAME}-test")["spec"]["containers"][0]["command"]
    for name in (NAME, SECOND):
        assert all(selects(selector, groups(objects)[name]) for selector in selectors), name
        assert list(helm.find(objects, "Service", f"{name}-p2p-0")["spec"]["selector"].values()) == [f"{name}-0"]
        assert f"http://{name}-0.{NAME}-headless:9090/problems" in test, test
    policy = helm.find(render(f"{ONLY_SECOND},{EGRESS}"), "NetworkPolicy")
    assert {"ports": [{"port": 5432}]} in policy["spec"]["egress"]


def test_each_autoscaler_counts_its_own_pods():
    objects = render(f"{TWO},{AUTOSCALING}")
    for name in (NAME, SECOND):
        target = helm.find(objects, "HorizontalPodAutoscaler", name)["spec"]["scaleTargetRef"]["name"]
        selector = groups(objects)[target]["spec"]["selector"]
        assert [other for other, nodes in groups(objects).items() if selects(selector, nodes)] == [name]


def test_a_shared_mistake_is_reported_once():
    message = helm.fail("helm4", "template", helm.RELEASE, CHART, "--set", f"{TWO},httpRoute.enabled=true")
    assert message.count("a route needs a gateway") == 1, message


def put_pods(release: Release, group: str, *readiness: bool) -> None:
    for index, is_ready in enumerate(readiness):
        release.put_pod(index, ready=is_ready, group=group)


def live_groups(release: Release) -> list[str]:
    return release.server.names("StatefulSet")


def test_a_database_is_added_and_either_is_retired(release):
    release.put_databases("db-app")
    release.install("--set", ONE)
    assert "postgres.databases.b.existingSecret: there is no Secret db-b" in release.refused("--set", TWO)
    release.put_databases("db-app", "db-b")
    release.upgrade("--set", TWO)
    for group, without in ((SECOND, ONE), (NAME, ONLY_SECOND)):
        put_pods(release, group, False, True)
        assert f"still serve: {group}-1;" in release.refused("--set", without)
        put_pods(release, group, False, False)
        release.upgrade("--set", without)
        assert group not in live_groups(release) and len(live_groups(release)) == 1, live_groups(release)
        release.upgrade("--set", TWO)


def test_a_database_whose_nodes_are_stopped_is_kept(release):
    release.put_databases("db-app", "db-b")
    release.install("--set", f"{TWO},replicaCount=0")
    assert "its nodes are stopped" in release.refused("--set", ONE)
    assert f"set it to {NAME}\n" in release.refused("--set", f"{TWO},fullnameOverride=other")
    release.upgrade("--set", f"{ONE},leaveBlobsBehind=true")


def test_a_database_is_added_under_autoscaling(release):
    release.put_databases("db-app", "db-b")
    release.install("--set", f"{ONE},{AUTOSCALING}")
    release.patch("HorizontalPodAutoscaler", f"{NAME}/status", status={"desiredReplicas": 5})
    assert f"{NAME} --cascade=orphan" in release.refused("--set", f"{TWO},{AUTOSCALING}")
    release.delete("StatefulSet")
    release.upgrade("--set", f"{TWO},{AUTOSCALING}")
    release.patch("StatefulSet", f"{SECOND}/scale", spec={"replicas": 4})
    release.upgrade("--set", f"{TWO},{AUTOSCALING},region=eu")
    assert [release.live("StatefulSet", name)["spec"]["replicas"] for name in (NAME, SECOND)] == [5, 4]
    # The selector stays as it is, or Kubernetes would refuse this.
    release.upgrade("--set", f"{ONE},{AUTOSCALING}")
