"""Scenarios that use only `helm template` and `kubectl apply`, as Argo CD does, and leave all secrets to the chart."""

import json
import subprocess
from pathlib import Path

from tests.chart import released
from tests.containers.load import Load
from tests.containers.nodes import fixed
from tests.harness.until import until
from tests.kubernetes import release
from tests.kubernetes.release import IMAGE, NAME, ROLLOUT
from tests.kubernetes.shell import get, printed, run

VALUES = {"image": IMAGE, "admin": {"enabled": True}}


async def sync(nodes, chart="helm/waystation", **values):
    Path("values.yaml").write_text(json.dumps(VALUES | {"replicaCount": nodes} | values))
    await run(printed("GitOps").replace("helm/waystation", chart))
    await run(f"{ROLLOUT} && kubectl wait --for=jsonpath={{.status.replicas}}={nodes} sts/{NAME} --timeout 5m")


async def secrets():
    return [(await get(f"secret {NAME}-{name}"))["data"] for name in ("cluster", "admin")]


def lost_nodes_are(*indexes):
    """Waits until the cluster misses these nodes or their data, and no others."""
    command = f"kubectl exec {NAME}-0 -- waystation admin --json status".split()

    def agrees():
        status = json.loads(subprocess.check_output(command, timeout=60))
        lost = {problem["subject"] for problem in status["problems"]["problems"] if problem["kind"].endswith("_lost")}
        return lost == {f"{NAME}-{index}" for index in indexes}

    until(f"the lost nodes are {indexes}", agrees, 60)


async def test_sync_and_scale_down():
    """A second sync keeps the secrets, and going from five nodes to three under load loses nothing."""
    await release.remove()
    await sync(5)
    first = await secrets()
    await run("kubectl delete jobs --all")
    await sync(5)
    await run("kubectl wait --for=condition=Complete jobs --all --timeout 2m")
    written, address = await release.store_at_each_pod(), await release.service()
    async with Load(fixed(address)) as load:
        await sync(3)
    assert await secrets() == first
    await release.read(written, address)
    await load.check()
    lost_nodes_are()


async def test_scale_down_without_room():
    """Blobs that the other nodes cannot take stay on their claims, are reported, and come back with their nodes."""
    await release.remove()
    values = {"evacuationTimeoutSeconds": 30, "settings": {"RELAY_MAX_STORAGE_BYTES": "1MiB", "RELAY_FAIR_SHARING": False}}
    await sync(5, **values)
    written, address = await release.store_at_each_pod(size=80_000), await release.service()
    await sync(3, **values)
    lost_nodes_are(3, 4)
    await sync(5, **values)
    await release.read(written, address)
    lost_nodes_are()


async def largest_mailboxes():
    """The four largest mailboxes of each pod, with their sizes."""
    listed = [await run(f"kubectl exec {NAME}-{index} -- waystation admin --json mailboxes --fresh") for index in range(3)]
    return [json.loads(text)["mailboxes"][:4] for text in listed]


async def test_restart_without_the_api_server():
    """Pods that are 60% full and get no answer from Kubernetes restart in turn. No blob moves, and none is refused."""
    await release.remove()
    await sync(3, settings={"RELAY_MAX_STORAGE_BYTES": "4MiB", "RELAY_FAIR_SHARING": False})
    written = {box: blobs for _ in range(4) for box, blobs in (await release.store_at_each_pod(size=62_500)).items()}
    before, address = await largest_mailboxes(), await release.service()
    cut = "INPUT --source 10.244.0.0/16 --protocol tcp --dport 6443 --jump DROP"
    await run(f"iptables --insert {cut}")
    try:
        async with Load(fixed(address)) as load:
            await run(f"kubectl rollout restart statefulset/{NAME} && {ROLLOUT}")
        assert int((await run("iptables --list INPUT 1 --verbose --numeric --exact")).split()[0]), "no pod was cut off"
    finally:
        await run(f"iptables --delete {cut}")
    assert await largest_mailboxes() == before
    await release.read(written, address)
    await load.check()
    lost_nodes_are()


async def test_sync_over_the_released_chart_and_back(tmp_path):
    """Under load, the last release's chart and image are upgraded, lose a node, and come back. The secrets stay."""
    await release.remove()
    last_release = {"chart": str(released.chart(tmp_path)), "image": IMAGE | {"tag": "released"}}
    await sync(3, **last_release)
    first, written, address = await secrets(), await release.store_at_each_pod(), await release.service()
    async with Load(fixed(address)) as load:
        await sync(3)
        written |= await release.store_at_each_pod()
        await sync(2)
        await sync(3, **last_release)
    assert await secrets() == first
    await release.read(written, address)
    await load.check()
    lost_nodes_are()
