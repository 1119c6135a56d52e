"""Plays the conversations of docs/mailbox-protocol.md against two nodes, and compares every answer with the page."""

import json
import os
import re
import time
from contextlib import ExitStack

from websockets.sync.client import ClientConnection, connect

from tests.harness.tools import ROOT

PAGE = (ROOT / "docs/mailbox-protocol.md").read_text(encoding="utf-8")
LINE = re.compile(r"^(\w+) +([→←]) (\S+) +(\{.*\})(?: \+ (\w+))?$", re.MULTILINE)
NAMES = re.compile(r"\b(ALICE|BOB|CAROL|ERIN|FRED|PHONE|LAPTOP|HASH)\b")
TIMEOUT_SECONDS = 30


def play(urls: list[str]) -> None:
    """Connects the clients of the page to these nodes in turn."""
    values: dict[str, str] = {}
    lines = LINE.findall(NAMES.sub(lambda name: values.setdefault(name[0], os.urandom(32).hex()), PAGE))
    assert lines, "the page has no conversation"
    # The page calls ids that the relay chooses r1, r2 and so on.
    ids: dict[str, str] = {}
    with ExitStack() as stack:
        sockets: dict[str, ClientConnection] = {}
        for who, direction, name, text, contents in lines:
            if who not in sockets:
                sockets[who] = stack.enter_context(connect(urls[len(sockets) % len(urls)], proxy=None))
            payload = json.loads(re.sub(r'"(r\d+)"', lambda name: json.dumps(ids[name[1]]), text))
            if direction == "→":
                send(sockets[who], name, payload, contents.encode())
                continue
            frame = sockets[who].recv(TIMEOUT_SECONDS)
            assert isinstance(frame, bytes), f"{who} got the text {frame}"
            end = 4 + int.from_bytes(frame[:4], "big")
            assert len(frame) >= end and frame[end:] == contents.encode(), f"{who} got {frame!r}"
            message = json.loads(frame[4:end])
            assert _matches(payload, message["payload"]), f"{who} got {message['payload']} instead of {payload}"
            if name.startswith("r"):
                ids[name] = message["message_id"]
            else:
                assert name in ("-", message["message_id"]), f"{who} got the id {message['message_id']}, not {name}"


def missing_types() -> list[str]:
    """The types of payloads and the reasons of refusals that the relay has, and that the page does not show."""
    source = "".join((ROOT / f"crates/wire/src/vauchi/{name}.rs").read_text("utf-8") for name in ("payload", "outgoing"))
    types = set(re.findall(r'(?:"type":|w\.start\()"(\w+)"', source))
    extensions = (ROOT / "crates/wire/src/vauchi/extensions.rs").read_text(encoding="utf-8")
    reasons = re.findall(r'Self::\w+ => "(\w+)"', extensions)
    assert types and reasons, "the source names no types or no reasons"
    shown = [f'"type":"{name}"' for name in types] + [f"| `{name}` |" for name in reasons]
    return sorted(text for text in shown if text not in PAGE)


def forge(url: str, sender: str, recipient: str) -> None:
    """Stores a message in the name of a sender, without its key."""
    with connect(url, proxy=None) as socket:
        send(socket, "m1", {"type": "Handshake", "client_id": os.urandom(32).hex()})
        update = {"recipient_id": recipient, "sender_id": sender, "ciphertext": list(os.urandom(128))}
        send(socket, "m2", {"type": "EncryptedUpdate", **update})
        answers = [json.loads(socket.recv(TIMEOUT_SECONDS)[4:])["payload"] for _ in range(2)]
        assert answers[1]["status"] == "Stored", answers


def send(socket: ClientConnection, message_id: str, payload: dict, contents: bytes = b"") -> None:
    body = json.dumps({"version": 1, "message_id": message_id, "timestamp": int(time.time()), "payload": payload})
    socket.send(len(body).to_bytes(4, "big") + body.encode() + contents)


def _matches(shown: dict, received: dict) -> bool:
    """The page leaves values out by `…`."""
    return shown.keys() == received.keys() and all(value in ("…", ["…"], received[key]) for key, value in shown.items())
