"""A release with PostgreSQL: what its pods get, and that no upgrade leaves blobs behind on the way in or out."""


from tests.chart import helm
from tests.chart.helm import NAME, POSTGRES, render, variables
from tests.chart.release import Release

MOVING_OUT = "postgres.existingSecret=db-app,postgres.movingOut=true"
EGRESS = "networkPolicy.enabled=true,networkPolicy.egress[0].ports[0].port=443"


def test_only_the_named_keys_are_mounted():
    """CloudNativePG keeps the key of its authority beside the certificate."""
    nodes = helm.find(render(f"{POSTGRES},postgres.key=url,postgres.tls.caSecret=db-ca"), "StatefulSet")
    volume = next(volume for volume in nodes["spec"]["template"]["spec"]["volumes"] if volume["name"] == "secrets")
    files = {
        f"/etc/waystation/{item['path']}": (source["secret"]["name"], item["key"])
        for source in volume["projected"]["sources"]
        for item in source["secret"]["items"]
        if source["secret"]["name"].startswith("db-")
    }
    found = variables(nodes)
    assert files == {found["RELAY_POSTGRES_URL_FILE"]: ("db-app", "url"), found["PGSSLROOTCERT"]: ("db-ca", "ca.crt")}
    assert (found["RELAY_STORAGE_BACKEND"], found["PGSSLMODE"]) == ("postgres", "verify-full"), found


def test_volumes_may_be_small_and_deleted():
    objects = render(f"{POSTGRES},persistence.size=200Mi,persistence.whenScaled=Delete,replicaCount=0")
    assert variables(helm.find(objects, "StatefulSet"))["RELAY_MAX_STORAGE_BYTES"] == "10GiB"


def test_nodes_reach_the_database():
    def rules(values: str) -> list[dict]:
        return helm.find(render(f"{EGRESS},{values}"), "NetworkPolicy")["spec"]["egress"]

    anywhere = {"ports": [{"port": 5432}]}
    assert anywhere not in rules("replicaCount=2")
    assert anywhere in rules(POSTGRES)
    assert anywhere in rules(f"{MOVING_OUT},replicaCount=2"), "the first node still needs it"
    pooler = rules(f"{POSTGRES},networkPolicy.postgresPort=6432,networkPolicy.postgres[0].ipBlock.cidr=192.0.2.0/24")
    assert {"ports": [{"port": 6432}], "to": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]} in pooler, pooler


def put_pods(release: Release, *indexes: int) -> None:
    for index in indexes:
        release.put_pod(index, ready=True)


def test_nodes_move_in_and_may_then_be_removed(release):
    release.install("--set", "replicaCount=3")
    put_pods(release, 0, 1, 2)
    assert "postgres.existingSecret: there is no Secret db-app" in release.refused("--set", POSTGRES)
    release.put_databases("db-app")
    for values, said in {
        "replicaCount=2,persistence.whenScaled=Delete": "the volumes still have blobs",
        "replicaCount=0": "nodes must run to move their blobs in",
        "replicaCount=3,image.tag=newer": "upgrade without it first",
        "autoscaling.enabled=true,autoscaling.scaleDown=true": "before it has moved its blobs in",
    }.items():
        message = release.refused("--set", f"{POSTGRES},{values}")
        assert said in message, message
    release.upgrade("--set", f"{POSTGRES},replicaCount=3")
    assert release.live("Role", f"{NAME}-scale"), "pods that have not moved in must be able to evacuate"
    release.upgrade("--set", f"{POSTGRES},replicaCount=1")
    release.upgrade("--set", f"{POSTGRES},autoscaling.enabled=true,autoscaling.scaleDown=true")
    assert release.live("HorizontalPodAutoscaler")["spec"]["behavior"]["scaleDown"]["selectPolicy"] != "Disabled"


def test_nodes_move_out_step_by_step(release):
    release.put_databases("db-app")
    release.install("--set", f"{POSTGRES},replicaCount=2")
    put_pods(release, 0, 1)
    assert "Move out of PostgreSQL" in release.refused("--set", "replicaCount=2")
    release.upgrade("--set", f"{MOVING_OUT},replicaCount=2")
    nodes = release.live("StatefulSet")
    assert nodes["spec"]["updateStrategy"]["rollingUpdate"]["partition"] == 1
    assert "RELAY_STORAGE_BACKEND" not in variables(nodes)
    assert int(variables(nodes)["RELAY_MAX_STORAGE_BYTES"]) == (8 << 30) - (256 << 20), "it follows from the claim"
    put_pods(release, 1)
    assert f"{NAME}-0 -- waystation admin drain --evacuate" in release.refused("--set", "replicaCount=2")
    release.mark_pod(f"{NAME}-0", ready=False)
    release.upgrade("--set", "replicaCount=2")
    strategy = release.live("StatefulSet")["spec"]["updateStrategy"]
    default = {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}
    assert strategy == default, f"the first node stays on the database: {strategy}"
