"""Messages that are sent in one region reach their recipients in the other."""

import asyncio

from compose import EU, US, clients_of, execute
from dcp import Agent, Vault
from vauchi import Client


async def _request(agents, vaults):
    vault = Vault(vaults)
    serving = asyncio.create_task(vault.serve())
    await vault.registered.wait()
    sent, answered = await Agent(agents).ask(vault.id)
    serving.cancel()
    assert answered == sent


async def _blob(senders, recipients):
    recipient = Client(recipients)
    assert await Client(senders).store(recipient.mailbox, b"across") == "Stored"
    assert not await recipient.read([b"across"], 10), "a blob did not reach the other region"


async def check():
    eu, us = clients_of(EU), clients_of(US)
    async with asyncio.timeout(30):
        for here, there in ((eu, us), (us, eu)):
            await _request(here, there)
            await _blob(here, there)
    # The manual's first trial, with a file in place of standard input.
    bob = await execute("eu-1", "waystation", "id", "--key", "/dev/shm/bob.key")
    await execute("us-2", "waystation", "send", "--key", "/dev/shm/alice.key", "--file", "/etc/hosts", bob.strip())
    received = await execute("eu-1", "waystation", "receive", "--key", "/dev/shm/bob.key", "--follow", "--count", "1")
    assert "localhost" in received, received
    report = await execute("us-2", "waystation", "bench", "vault", "--vault-url", "ws://eu-1:8080",
                           "--in-flight", "1", "--seconds", "1")
    assert "errors: 0" in report, report
    return next(line for line in report.splitlines() if line.startswith("round trips"))
