"""Clients that a node refuses, so that the panels of refusals have something to show."""

import base64
import secrets
import socket
from contextlib import ExitStack

from tests.harness.node import Node

NOISE = secrets.token_bytes(64)


def send_noise(node: Node) -> None:
    """Sends bytes of no protocol to the ports for nodes and for other clusters."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as gossip:
        gossip.sendto(NOISE, _address(node, "GOSSIP"))
    for port in ("GRPC", "FEDERATION"):
        with socket.create_connection(_address(node, port), timeout=5) as connection:
            connection.sendall(NOISE)


def crowd(node: Node, connections: int) -> None:
    """Opens that many connections at one time, from one address."""
    with ExitStack() as opened:
        for _ in range(connections):
            opened.enter_context(socket.create_connection(_address(node, "LISTEN"), timeout=5))


def break_protocol(node: Node) -> None:
    """Opens a WebSocket, sends a frame that no client may send, and waits until the node has closed it."""
    key = base64.b64encode(secrets.token_bytes(16)).decode()
    headers = f"Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {key}"
    with socket.create_connection(_address(node, "LISTEN"), timeout=5) as connection:
        connection.sendall(f"GET /ws HTTP/1.1\r\nHost: relay\r\n{headers}\r\n\r\n".encode())
        connection.recv(1024)
        # All reserved bits are set, and there is no mask.
        connection.sendall(b"\xff\x00")
        while connection.recv(1024):
            pass


def _address(node: Node, port: str) -> tuple[str, int]:
    host, _, number = node.addresses[port].partition(":")
    return host, int(number)
