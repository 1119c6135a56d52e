"""A release with PostgreSQL: what its pods get, and that no upgrade leaves blobs behind on the way in or out."""

import shutil
import tempfile
from functools import partial
from pathlib import Path

import yaml

import helm
from check import Check
from checks.releases import NAME_IN_CHART, Release, cluster
from paths import CHART

POSTGRES = "postgres.existingSecret=db-app,settings.RELAY_MAX_STORAGE_BYTES=10GiB"
MOVING_OUT = "postgres.existingSecret=db-app,postgres.movingOut=true"
EGRESS = "networkPolicy.enabled=true,networkPolicy.egress[0].ports[0].port=443"


def render(values: str) -> list[dict]:
    return helm.parse(helm.succeed("helm 4", "template", helm.RELEASE, CHART, "--set", values))


def variables(nodes: dict) -> dict[str, str | None]:
    env = nodes["spec"]["template"]["spec"]["containers"][0]["env"]
    return {variable["name"]: variable.get("value") for variable in env}


def only_the_named_keys_are_mounted() -> None:
    """CloudNativePG keeps the key of its authority beside the certificate."""
    nodes = helm.find(render(f"{POSTGRES},postgres.key=url,postgres.tls.caSecret=db-ca"), "StatefulSet", NAME_IN_CHART)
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


def volumes_may_be_small_and_deleted() -> None:
    objects = render(f"{POSTGRES},persistence.size=200Mi,persistence.whenScaled=Delete,replicaCount=0")
    assert variables(helm.find(objects, "StatefulSet", NAME_IN_CHART))["RELAY_MAX_STORAGE_BYTES"] == "10GiB"


def nodes_reach_the_database() -> None:
    def rules(values: str) -> list[dict]:
        return helm.find(render(f"{EGRESS},{values}"), "NetworkPolicy", NAME_IN_CHART)["spec"]["egress"]

    anywhere = {"ports": [{"port": 5432}]}
    assert anywhere not in rules("replicaCount=2")
    assert anywhere in rules(POSTGRES)
    assert anywhere in rules(f"{MOVING_OUT},replicaCount=2"), "the first node still needs it"
    pooler = rules(f"{POSTGRES},networkPolicy.postgresPort=6432,networkPolicy.postgres[0].ipBlock.cidr=192.0.2.0/24")
    assert {"ports": [{"port": 6432}], "to": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]} in pooler, pooler


def put_pods(release: Release, *indexes: int) -> None:
    for index in indexes:
        release.put_pod(index, ready=True)


def put_secret(release: Release) -> None:
    release.put("Secret", "db-app", data={"uri": "cG9zdGdyZXM6Ly9kYg=="})


def moves_in(program: str) -> None:
    with cluster(program) as release:
        release.install("--set", "replicaCount=3")
        put_pods(release, 0, 1, 2)
        assert "postgres.existingSecret: there is no Secret db-app" in release.refused("--set", POSTGRES)
        put_secret(release)
        for values, said in {
            "replicaCount=2,persistence.whenScaled=Delete": "the volumes still have blobs",
            "replicaCount=0": "nodes must run to move their blobs in",
            "replicaCount=3,image.tag=newer": "upgrade without it first",
            "autoscaling.enabled=true,autoscaling.scaleDown=true": "before it has moved its blobs in",
        }.items():
            message = release.refused("--set", f"{POSTGRES},{values}")
            assert said in message, message
        release.upgrade("--set", f"{POSTGRES},replicaCount=3")
        assert release.live("Role", f"{NAME_IN_CHART}-scale"), "pods that have not moved in must be able to evacuate"
        release.upgrade("--set", f"{POSTGRES},replicaCount=1")
        release.upgrade("--set", f"{POSTGRES},autoscaling.enabled=true,autoscaling.scaleDown=true")
        assert release.live("HorizontalPodAutoscaler")["spec"]["behavior"]["scaleDown"]["selectPolicy"] != "Disabled"


def moves_out(program: str) -> None:
    with cluster(program) as release:
        put_secret(release)
        release.install("--set", f"{POSTGRES},replicaCount=2")
        put_pods(release, 0, 1)
        assert "Move out of PostgreSQL" in release.refused("--set", "replicaCount=2")
        release.upgrade("--set", f"{MOVING_OUT},replicaCount=2")
        nodes = release.live("StatefulSet")
        assert nodes["spec"]["updateStrategy"]["rollingUpdate"]["partition"] == 1
        assert "RELAY_STORAGE_BACKEND" not in variables(nodes)
        assert int(variables(nodes)["RELAY_MAX_STORAGE_BYTES"]) == (8 << 30) - (256 << 20), "it follows from the claim"
        put_pods(release, 1)
        assert f"{NAME_IN_CHART}-0 -- waystation admin drain --evacuate" in release.refused("--set", "replicaCount=2")
        release.mark_pod(f"{NAME_IN_CHART}-0", ready=False)
        release.upgrade("--set", "replicaCount=2")
        strategy = release.live("StatefulSet")["spec"]["updateStrategy"]
        default = {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}
        assert strategy == default, f"the first node stays on the database: {strategy}"


def reuses_values_without_postgres(program: str) -> None:
    """`--reuse-values` takes the defaults of the chart that was installed, which may have none for PostgreSQL."""
    with cluster(program) as release, tempfile.TemporaryDirectory() as folder:
        release.chart = Path(shutil.copytree(CHART, Path(folder) / CHART.name))
        values = yaml.safe_load((CHART / "values.yaml").read_text(encoding="utf-8"))
        del values["postgres"], values["autoscaling"]["scaleDown"]
        del values["networkPolicy"]["postgres"], values["networkPolicy"]["postgresPort"]
        (release.chart / "values.yaml").write_text(yaml.safe_dump(values), encoding="utf-8")
        release.install("--set", EGRESS)
        release.chart = CHART
        put_secret(release)
        release.upgrade("--reuse-values", "--set", POSTGRES)
        assert variables(release.live("StatefulSet"))["RELAY_POSTGRES_URL_FILE"] == "/etc/waystation/postgres/uri"
        assert {"ports": [{"port": 5432, "protocol": "TCP"}]} in release.live("NetworkPolicy")["spec"]["egress"]


SCENARIOS = {
    "moves into PostgreSQL, and then removes nodes": moves_in,
    "moves out of PostgreSQL step by step": moves_out,
    "moves into PostgreSQL with the values of an older chart": reuses_values_without_postgres,
}
CHECKS = [
    Check("pods get the URL and the authority of the database, and no other key", only_the_named_keys_are_mounted),
    Check("with PostgreSQL, volumes may be small, and deleted with their nodes", volumes_may_be_small_and_deleted),
    Check("the network policy lets nodes reach the database", nodes_reach_the_database),
    *(
        Check(f"{program} {name}", partial(run, program))
        for name, run in SCENARIOS.items()
        for program in helm.PROGRAMS
    ),
]
