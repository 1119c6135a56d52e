"""Two ICE agents of aioice, each with a relayed candidate only, of a node of its own."""

import asyncio
import time

from aioice import Connection, TransportPolicy

from tests.harness.node import Node, turn_credentials

TIMEOUT_SECONDS = 20
MESSAGES = 100


async def talk(nodes: list[Node], transport: str) -> str:
    """Connects the agents, which use this transport to their nodes, and passes messages to and fro."""
    first, second = agents = [_agent(node, transport) for node in nodes]
    first.ice_controlling = True
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            began = time.monotonic()
            await asyncio.gather(*(agent.gather_candidates() for agent in agents))
            await _introduce(first, second)
            await _introduce(second, first)
            await asyncio.gather(*(agent.connect() for agent in agents))
            connected = time.monotonic()
            for number in range(MESSAGES):
                await _pass(b"%d" % number, first, second)
                await _pass(b"%d" % -number, second, first)
    except TimeoutError as error:
        raise TimeoutError(f"not within {TIMEOUT_SECONDS} s") from error
    finally:
        await asyncio.gather(*(agent.close() for agent in agents))
    return f"connected in {connected - began:.2f} s, {MESSAGES} round trips in {time.monotonic() - connected:.2f} s"


def _agent(node: Node, transport: str) -> Connection:
    username, password = turn_credentials("webrtc", 600)
    return Connection(
        ice_controlling=False,
        turn_server=(node.host, node.turn_port),
        turn_username=username,
        turn_password=password,
        turn_transport=transport,
        transport_policy=TransportPolicy.RELAY,
    )


async def _introduce(agent: Connection, other: Connection) -> None:
    """Tells an agent how the other one is reached."""
    agent.remote_username, agent.remote_password = other.local_username, other.local_password
    for candidate in [*other.local_candidates, None]:
        await agent.add_remote_candidate(candidate)


async def _pass(message: bytes, sender: Connection, receiver: Connection) -> None:
    await sender.send(message)
    received = await receiver.recv()
    assert received == message, f"{received!r} has arrived instead of {message!r}"
