"""Agents ask vaults. The latency is that of a request and its response."""

import secrets
from contextlib import ExitStack

from tests.nemesis.clients.dcp import ACCEPTED, Agent, Vault
from tests.soak.nodes import TlsNode
from tests.soak.traffic.sockets import SocketVisits
from tests.soak.traffic.visits import TIMEOUT_SECONDS, expect

REQUEST_SECONDS = 60
RESPONSE = "x" * 400


class VaultVisits(SocketVisits[Agent, Vault]):
    service = "vault"
    exchanges_per_second = 3.5
    exchanges_per_visit = 20

    def sender(self, node: TlsNode, stay: ExitStack) -> Agent:
        agent = Agent(node)
        stay.callback(self.leave, agent)
        # A request for a vault that does not exist must leave nothing behind either.
        agent.ask(f"nobody-{secrets.token_hex(8)}", REQUEST_SECONDS)
        return agent

    def receiver(self, node: TlsNode, stay: ExitStack) -> Vault:
        key = self.next_key()
        vault = Vault(node, f"vault-{key.public.hex()[:32]}", key, TIMEOUT_SECONDS)
        stay.callback(self.leave, vault)
        expect(vault.answer == ACCEPTED, f"the registration was answered with {vault.answer}")
        return vault

    def exchange(self, sender: Agent, receiver: Vault) -> None:
        request = sender.ask(receiver.name, REQUEST_SECONDS)
        receiver.serve(RESPONSE, TIMEOUT_SECONDS, last=request)
        expect(not receiver.has_ended, "the vault's connection has ended")
        outcome = next((text for ended, text in sender.outcomes(TIMEOUT_SECONDS) if ended == request), None)
        expect(outcome == f"{RESPONSE} {request}", f"the request ended with {outcome}")

    def keep_alive(self, resident: Agent | Vault) -> None:
        super().keep_alive(resident)
        if isinstance(resident, Vault):
            resident.heartbeat()
