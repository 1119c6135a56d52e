"""A node with admission and Web Push, its users, and a stand-in for their OpenID provider and push service."""

import json
import secrets
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.harness.certificates import Authority
from tests.harness.node import Node
from tests.harness.process import Process

DEVICES = Path(__file__).with_name("devices.mjs")
# The public key of RFC 8037, appendix A.2. The node only has to fetch it: the users' tokens are signed with the secret.
KEYS = {"keys": [{"kid": "first", "kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}


class _StandIn(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self._answer(HTTPStatus.OK, json.dumps(KEYS).encode())

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self._answer(HTTPStatus.CREATED, b"")

    def log_message(self, *_: object) -> None:
        """Keeps requests out of the report."""

    def _answer(self, status: HTTPStatus, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def _running_stand_in(authority: Authority) -> Iterator[str]:
    """Yields its URL."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.issue("stand-in", "IP:127.0.0.1"))
    with ThreadingHTTPServer(("127.0.0.1", 0), _StandIn) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"https://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


class Application:
    """The node is a cluster of its own, because the loads of the regions have no tokens."""

    def __init__(self, binary: Path, folder: Path, authority: Authority, stand_in: str) -> None:
        self.node = Node("application-1", "application", folder)
        self._binary = binary
        self._folder = folder
        self._endpoint = f"{stand_in}/push"
        self.settings = {
            "RELAY_AUTH_SECRET": secrets.token_hex(32),
            "RELAY_AUTH_JWKS": f"{stand_in}/keys",
            "RELAY_AUTH_AUDIENCE": "boards",
            "RELAY_OUTBOUND_CA_FILE": str(authority.certificate),
            "RELAY_WEB_PUSH_CONTACT": "mailto:you@relay.example",
            "RELAY_WEB_PUSH_KEY": secrets.token_urlsafe(32),
            "RELAY_WEB_PUSH_ALLOWED_NETWORKS": "127.0.0.1",
            "RELAY_WEB_PUSH_DELAY_MS": "1000",
        }

    def visit(self) -> None:
        """Causes one push, and one refusal of a client without a token."""
        sign = [str(self._binary), "token", "--subject", "alice"]
        token = subprocess.run(sign, env=self.settings, check=True, capture_output=True, text=True).stdout.strip()
        command = ["node", DEVICES, self.node.url, token, self._endpoint]
        with Process("devices", command, self._folder / "devices.log") as devices:
            devices.finish(30)


@contextmanager
def running_application(binary: Path, folder: Path, authority: Authority) -> Iterator[Application]:
    """Runs the node until the `with` block ends."""
    with _running_stand_in(authority) as stand_in:
        application = Application(binary, folder, authority, stand_in)
        with application.node.start(binary, application.settings) as process:
            application.node.wait_until_ready(process)
            yield application
