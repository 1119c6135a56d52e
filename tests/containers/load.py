"""Requests and blobs that keep coming while something happens to the nodes."""

import asyncio
import os
import time
from collections import Counter

from tests.containers.dcp import Agent, Vault
from tests.containers.vauchi import Client, new_mailbox

PAIRS = 10
# A vault may be asked, and a client may write, 60 times a minute by default.
PERIOD_SECONDS = 1.0
# Shipped agents wait as long.
ANSWER_SECONDS = 30
READ_SECONDS = 20


class Load:
    """Agents that ask vaults, and clients that write to mailboxes which nobody reads before the end.

    async with Load(nodes) as load:
        ...
    await load.check()
    """

    def __init__(self, nodes):
        self.nodes = nodes
        self.agents = [Agent(nodes) for _ in range(PAIRS)]
        self.latencies = []
        self.blobs = {new_mailbox(): [] for _ in range(PAIRS)}
        self.stopping = asyncio.Event()

    async def __aenter__(self):
        vaults = [Vault(self.nodes) for _ in range(PAIRS)]
        self.serving = [asyncio.create_task(vault.serve()) for vault in vaults]
        await asyncio.wait_for(asyncio.gather(*(vault.registered.wait() for vault in vaults)), ANSWER_SECONDS)
        self.sending = asyncio.gather(
            *(self._repeat(self._ask, agent, vault.id) for agent, vault in zip(self.agents, vaults)),
            *(self._repeat(self._store, Client(self.nodes), mailbox) for mailbox in self.blobs))
        return self

    async def __aexit__(self, *_):
        self.stopping.set()
        try:
            await self.sending
        finally:
            for vault in self.serving:
                vault.cancel()

    async def _repeat(self, action, *arguments):
        while not self.stopping.is_set():
            await asyncio.gather(asyncio.wait_for(action(*arguments), ANSWER_SECONDS), asyncio.sleep(PERIOD_SECONDS))

    async def _ask(self, agent, vault_id):
        began = time.monotonic()
        sent, answered = await agent.ask(vault_id)
        assert answered == sent, "a request got the answer to another"
        self.latencies.append(time.monotonic() - began)

    async def _store(self, client, mailbox):
        blob = os.urandom(64)
        status = await client.store(mailbox, blob)
        assert status == "Stored", f"a blob was answered by {status}"
        self.blobs[mailbox].append(blob)

    async def check(self):
        """Reads all mailboxes, and prints what was answered and read; fails if a blob is missing."""
        missing = await asyncio.gather(
            *(Client(self.nodes, mailbox).read(blobs, READ_SECONDS) for mailbox, blobs in self.blobs.items()))
        stored, lost = sum(map(len, self.blobs.values())), sum(map(len, missing))
        assert not lost, f"{lost} of {stored} stored blobs were not delivered"
        refusals = Counter(code for agent in self.agents for code in agent.refusals)
        print(f"{len(self.latencies)} requests answered, the slowest in {max(self.latencies):.1f} s, "
              f"refused at first: {dict(refusals) or 'none'}; {stored} blobs read")
