"""Shows nodes the tokens of two independent libraries, npm's jose and PyJWT, over HTTP and WebSocket."""

import json
import secrets
import subprocess
import time
from contextlib import closing, suppress
from dataclasses import asdict, dataclass, replace
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.algorithms import HMACAlgorithm
from jwt.utils import force_bytes
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.examples import frames
from tests.harness.node import Node

pytestmark = pytest.mark.page(name="examples/README.md")

SECRET = "the key is this text in UTF-8: Grüße"
AUDIENCE = "chat"
ISSUER = "https://login.example"
ADMITTED = "admitted"
# Base64 adds a third, so these give tokens of about 12 kB, and of just over the limit of 16 KiB.
LARGE_CLAIM = "x" * 9000
OVERSIZED_CLAIM = "x" * 12_288
TIMEOUT_SECONDS = 30


@dataclass(frozen=True)
class Order:
    """A token to make. Keys and their ids are named after their algorithm; `public RS256` is that key's PEM text."""

    algorithm: str
    key: str
    kid: str | None
    claims: dict[str, object]

    def claiming(self, **claims: object) -> "Order":
        return replace(self, claims=self.claims | claims)


@pytest.mark.parametrize("has_secret", [True, False], ids=["a JWK Set and a secret", "only a JWK Set"])
@pytest.mark.parametrize("library", ["jose", "PyJWT"])
def test_a_node_admits_or_refuses_each_token_as_it_should(library, has_secret, clone, start_node, tmp_path):
    cases = _cases(has_secret)
    orders = [order for order, _ in cases.values()]
    made = _jose(clone, orders) if library == "jose" else _pyjwt(orders)
    jwks = tmp_path / "jwks.json"
    jwks.write_text(json.dumps(made["jwks"]))
    secret = {"RELAY_AUTH_SECRET": SECRET} if has_secret else {}
    node = start_node(RELAY_AUTH_JWKS=str(jwks), RELAY_AUTH_AUDIENCE=AUDIENCE, RELAY_AUTH_ISSUER=ISSUER, **secret)

    wrong = []
    for (name, (_, expected)), token in zip(cases.items(), made["tokens"], strict=True):
        outcomes = _outcomes(node, token)
        if set(outcomes.values()) != {expected}:
            wrong.append(f"{name}: {outcomes} instead of {expected}")
    assert not wrong, "\n".join(wrong)


def _cases(has_secret: bool) -> dict[str, tuple[Order, str]]:
    """Each token with the outcome that it must have."""
    now = int(time.time())
    claims = {"sub": "alice", "aud": AUDIENCE, "iss": ISSUER, "iat": now, "exp": now + 3600}
    symmetric = Order("HS256", "HS256", None, claims)
    asymmetric = [Order(name, name, name, claims) for name in ("RS256", "ES256", "EdDSA")]
    cases = {"alg none": (Order("none", "none", None, claims), "token_algorithm")}
    if not has_secret:
        cases["HS256"] = (symmetric, "token_algorithm")
    for valid in [symmetric, *asymmetric] if has_secret else asymmetric:
        cases |= {
            valid.key: (valid, ADMITTED),
            f"{valid.key} for two audiences": (valid.claiming(aud=["shop", AUDIENCE]), ADMITTED),
            f"{valid.key} expired": (valid.claiming(exp=now - 1), "token_expired"),
            f"{valid.key} for another audience": (valid.claiming(aud="shop"), "token_audience"),
            f"{valid.key} of another issuer": (valid.claiming(iss="https://other.example"), "token_issuer"),
            f"{valid.key} in milliseconds": (valid.claiming(exp=now * 1000), "token_expiry_in_milliseconds"),
            f"{valid.key} large": (valid.claiming(padding=LARGE_CLAIM), ADMITTED),
            f"{valid.key} oversized": (valid.claiming(padding=OVERSIZED_CLAIM), "token_too_large"),
        }
    for valid in asymmetric:
        confused = replace(valid, algorithm="HS256", key=f"public {valid.key}")
        # A node that has a secret checks HS256 with that alone.
        cases[f"{confused.key} as HMAC secret"] = (confused, "token_signature" if has_secret else "token_algorithm")
        cases[f"{valid.key} with an unknown key id"] = (replace(valid, kid="unknown"), "token_unknown_key")
    return cases


def _outcomes(node: Node, token: str) -> dict[str, str]:
    header, query = {"Authorization": f"Bearer {token}"}, f"?access_token={token}"
    return {
        "HTTP header": _post(node, "", header),
        "HTTP query": _post(node, query, {}),
        "WebSocket header": _shake_hands(node, "", header),
        "WebSocket query": _shake_hands(node, query, {}),
    }


def _post(node: Node, query: str, headers: dict[str, str]) -> str:
    with closing(HTTPConnection(node.addresses["LISTEN"], timeout=TIMEOUT_SECONDS)) as connection:
        connection.request("POST", f"/v1/mailboxes/{secrets.token_hex(32)}{query}", b"blob", headers)
        response = connection.getresponse()
        if response.status == 401 and response.getheader("WWW-Authenticate", "").startswith("Bearer"):
            return str(json.load(response)["reason"])
        return ADMITTED if response.status == 201 else f"status {response.status}"


def _shake_hands(node: Node, query: str, headers: dict[str, str]) -> str:
    with connect(f"{node.url}/{query}", additional_headers=headers, proxy=None) as socket:
        with suppress(ConnectionClosed):
            frames.send(socket, "m1", {"type": "Handshake", "client_id": secrets.token_hex(32)})
            answer = json.loads(socket.recv(TIMEOUT_SECONDS)[4:])["payload"]
            return ADMITTED if "token" in answer["features"] else "admitted without the feature `token`"
        return str(socket.close_reason) if socket.close_code == 4401 else f"close code {socket.close_code}"


def _jose(clone: Path, orders: list[Order]) -> Any:
    command = ["node", str(Path(__file__).with_name("tokens.mjs")), str(clone / "examples/chat"), SECRET]
    text = json.dumps([asdict(order) for order in orders])
    return json.loads(subprocess.check_output(command, input=text, text=True, timeout=TIMEOUT_SECONDS))


class _HmacWithAnyKey(HMACAlgorithm):
    """PyJWT's own HMAC rightly takes no public key as its secret, but the node has to be shown such a token."""

    def prepare_key(self, key: str | bytes) -> bytes:
        return force_bytes(key)


def _pyjwt(orders: list[Order]) -> Any:
    pairs: dict[str, Any] = {
        "RS256": rsa.generate_private_key(65537, 2048),
        "ES256": ec.generate_private_key(ec.SECP256R1()),
        "EdDSA": ed25519.Ed25519PrivateKey.generate(),
    }
    keys, jwks = {**pairs, "HS256": SECRET, "none": ""}, []
    for name, pair in pairs.items():
        keys[f"public {name}"] = pair.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        jwks.append(jwt.get_algorithm_by_name(name).to_jwk(pair.public_key(), as_dict=True) | {"kid": name})
    lenient = jwt.PyJWS(algorithms=[])
    lenient.register_algorithm("HS256", _HmacWithAnyKey(HMACAlgorithm.SHA256))

    def sign(order: Order) -> str:
        headers = {"kid": order.kid} if order.kid else None
        if order.key.startswith("public"):
            return lenient.encode(json.dumps(order.claims).encode(), keys[order.key], order.algorithm, headers)
        return jwt.encode(order.claims, keys[order.key], order.algorithm, headers)

    return {"jwks": {"keys": jwks}, "tokens": [sign(order) for order in orders]}
