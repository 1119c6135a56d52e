"""The nodes of a release, as clients reach them."""

import os

from tests.containers.nodes import fixed
from tests.containers.vauchi import Client, new_mailbox
from tests.kubernetes.shell import get, run

NAME = "relay-waystation"
IMAGE = {"repository": "registry.example/waystation", "tag": "v1"}
UPGRADE = "helm upgrade relay helm/waystation --values values.yaml"
# Helm 4's default way to wait can stop watching before it has seen a resource, and then fail because it still exists.
UNINSTALL = "helm uninstall --wait=legacy --cascade foreground"
ROLLOUT = f"kubectl rollout status statefulset/{NAME}"
BLOBS_PER_POD = 10
READ_SECONDS = 60


async def remove():
    """Removes the release with its data, whichever tool has applied it."""
    await run(f"""
        {UNINSTALL} relay --ignore-not-found
        kubectl delete sts,job,svc,pdb,sa,role,rolebinding,pvc --selector app.kubernetes.io/instance=relay
        kubectl delete secret {NAME}-cluster {NAME}-admin {NAME}-auth --ignore-not-found""")


async def service(namespace="default"):
    """The address of the Service for clients."""
    return f"{(await get(f'service {NAME}', namespace))['spec']['clusterIP']}:8080"


async def pods(namespace="default"):
    """The addresses of the pods."""
    listed = await get("pods --selector app.kubernetes.io/name=waystation", namespace)
    return [f"{pod['status']['podIP']}:8080" for pod in listed["items"]]


async def pod_ids() -> set[str]:
    """The ids of the pods, which change when a pod is replaced."""
    return {pod["metadata"]["uid"] for pod in (await get("pods --selector app.kubernetes.io/name=waystation"))["items"]}


async def store_at_each_pod(namespace="default", size=64):
    """Fills a mailbox through each pod, and returns the blobs by mailbox."""
    written = {}
    for address in await pods(namespace):
        mailbox, client = new_mailbox(), Client(fixed(address))
        written[mailbox] = [os.urandom(size) for _ in range(BLOBS_PER_POD)]
        for blob in written[mailbox]:
            assert await client.store(mailbox, blob) == "Stored"
        await client.close()
    return written


async def read(written, address):
    """Reads these blobs at an address."""
    for mailbox, blobs in written.items():
        client = Client(fixed(address), mailbox)
        missing = await client.read(blobs, READ_SECONDS)
        assert not missing, f"{len(missing)} of {len(blobs)} blobs were not delivered at {address}"
        await client.close()
