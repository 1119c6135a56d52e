"""Photos for slow readers, beside a client that keeps the store full. A refusal of any photo fails the run."""

import asyncio
import os
import secrets

from tests.soak.phone import PHOTO_BYTES, Phone
from tests.soak.traffic.visits import Traffic

PAIRS = 3
TIMEOUT_SECONDS = 60


def run_neighbours(traffic: Traffic) -> None:
    async def run() -> None:
        refusals, *photos = await asyncio.gather(flood(traffic), *(send_photos(traffic, pair) for pair in range(PAIRS)))
        print(f"{sum(photos)} photos were delivered, and the faulty client was refused {refusals} times.", flush=True)

    try:
        asyncio.run(run())
    except EOFError as error:
        raise RuntimeError("the steady node has cut the connection of a phone") from error


async def connected(traffic: Traffic, phone: Phone) -> Phone:
    steady = traffic.nodes[0]
    await asyncio.wait_for(phone.connect(steady.tls_port, steady.trust), TIMEOUT_SECONDS)
    return phone


async def flood(traffic: Traffic) -> int:
    """Uploads to mailboxes that nobody reads, and ignores refusals. Returns their number."""
    phone, contents, refusals = await connected(traffic, Phone(0)), os.urandom(1_000_000), 0
    while not traffic.stop.is_set():
        refusals += await asyncio.wait_for(phone.put(secrets.token_hex(32), contents), TIMEOUT_SECONDS) != "Stored"
        await asyncio.sleep(0.5 if refusals else 0.05)
    phone.close()
    return refusals


async def send_photos(traffic: Traffic, pair: int) -> int:
    """One sender stays for the whole run, and each photo has a new reader. Returns the number of photos."""
    sender, photo = await connected(traffic, Phone(1 + pair)), os.urandom(PHOTO_BYTES)
    photos = 0
    while not traffic.stop.is_set():
        reader = await connected(traffic, Phone(100 + pair, is_slow=True))
        await asyncio.wait_for(asyncio.gather(sender.store(reader.name, photo), reader.fetch(photo)), TIMEOUT_SECONDS)
        reader.close()
        photos += 1
    sender.close()
    return photos
