"""The nodes of a release, as clients reach them."""

import os

from nodes import fixed
from shell import get
from vauchi import Client, new_mailbox

NAME = "relay-waystation"
BLOBS_PER_POD = 10
READ_SECONDS = 60


async def service(namespace="default"):
    """The address of the Service for clients."""
    return f"{(await get(f'service {NAME}', namespace))['spec']['clusterIP']}:8080"


async def pods(namespace="default"):
    """The addresses of the pods."""
    listed = await get("pods --selector app.kubernetes.io/name=waystation", namespace)
    return [f"{pod['status']['podIP']}:8080" for pod in listed["items"]]


async def store_at_each_pod(namespace="default"):
    """Fills a mailbox through each pod, and returns the blobs by mailbox."""
    written = {}
    for address in await pods(namespace):
        mailbox, client = new_mailbox(), Client(fixed(address))
        written[mailbox] = [os.urandom(64) for _ in range(BLOBS_PER_POD)]
        for blob in written[mailbox]:
            assert await client.store(mailbox, blob) == "Stored"
        await client.close()
    return written


async def read(written, address):
    """Reads these blobs at an address, and returns their number."""
    for mailbox, blobs in written.items():
        client = Client(fixed(address), mailbox)
        missing = await client.read(blobs, READ_SECONDS)
        assert not missing, f"{len(missing)} of {len(blobs)} blobs were not delivered at {address}"
        await client.close()
    return sum(map(len, written.values()))
