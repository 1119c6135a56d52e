"""Scenarios that use only `helm template` and `kubectl apply`, as Argo CD does, and leave all secrets to the chart."""

import json
from pathlib import Path

import release
from load import Load
from nodes import fixed
from release import IMAGE, NAME, ROLLOUT
from shell import ROOT, get, printed, run
from until import until

RELEASED = "528f6e81"
VALUES = {"image": IMAGE, "admin": {"enabled": True}}


async def sync(nodes, chart="helm/waystation", **values):
    Path("values.yaml").write_text(json.dumps(VALUES | {"replicaCount": nodes} | values))
    await run(printed("GitOps").replace("helm/waystation", chart))
    await run(f"{ROLLOUT} && kubectl wait --for=jsonpath={{.status.replicas}}={nodes} sts/{NAME} --timeout 5m")


async def secrets():
    return [(await get(f"secret {NAME}-{name}"))["data"] for name in ("cluster", "admin")]


async def lost_nodes_are(*indexes):
    """Waits until the cluster misses these nodes or their data, and no others."""
    async def agrees():
        status = json.loads(await run(f"kubectl exec {NAME}-0 -- waystation admin --json status"))
        lost = {problem["subject"] for problem in status["problems"]["problems"] if problem["kind"].endswith("_lost")}
        return lost == {f"{NAME}-{index}" for index in indexes}

    await until(agrees, 60, f"the lost nodes are {indexes}")


async def sync_and_scale_down():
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
    summary = f"{await release.read(written, address)} blobs of five pods read; {await load.result()}"
    await lost_nodes_are()
    return summary


async def scale_down_without_room():
    """Blobs that the other nodes cannot take stay on their claims, are reported, and come back with their nodes."""
    await release.remove()
    values = {"evacuationTimeoutSeconds": 30, "settings": {"RELAY_MAX_STORAGE_BYTES": "1MiB", "RELAY_FAIR_SHARING": False}}
    await sync(5, **values)
    written, address = await release.store_at_each_pod(size=80_000), await release.service()
    await sync(3, **values)
    await lost_nodes_are(3, 4)
    await sync(5, **values)
    blobs = await release.read(written, address)
    await lost_nodes_are()
    return f"{blobs} blobs read"


async def sync_over_the_released_chart():
    """The chart and the image of 0.3.0 are upgraded under load, and keep their secrets. Then a node leaves and returns."""
    await release.remove()
    await run(f"git -C {ROOT} archive --prefix released/ {RELEASED} helm | tar -x")
    await sync(3, "released/helm/waystation", image=IMAGE | {"tag": "released"})
    first, written, address = await secrets(), await release.store_at_each_pod(), await release.service()
    async with Load(fixed(address)) as load:
        await sync(3)
        await sync(2)
    assert await secrets() == first
    summary = f"{await release.read(written, address)} earlier blobs read; {await load.result()}"
    await sync(3)
    await lost_nodes_are()
    return summary
