"""Types `make chat`, has browsers use the chat, and presses Ctrl+C."""

import json
import os
import re
import shlex
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import chat_chromium
import chat_firefox
from ports import RESERVATION_HOST
from process import Process
from report import Report
from until import until

PORT = 8200
TIMEOUT_SECONDS = 120


def check(report: Report, work: Path) -> None:
    with report.check("the chat says that a port is in use, and leaves nothing behind"):
        _start_on_a_taken_port(work)
    with (
        report.check("`make chat` starts the chat, and Ctrl+C leaves nothing behind"),
        _push_service(work) as (push_url, binary),
        _terminal(work, ["make", "chat", f"BINARY={binary}"]) as (make, log),
    ):
        until("the chat runs", lambda: make.poll() is not None or "Ctrl+C" in log.read_text(), TIMEOUT_SECONDS)
        assert make.poll() is None, log.read_text()
        alice, bob, _ = re.findall(r"http://localhost\S+", log.read_text())
        with report.check("the chat listens on loopback only, and its nodes and its server refuse what they should"):
            _check_refusals()
        chat_chromium.check(report, work, alice, bob)
        with report.check("in Firefox, the bell subscribes, and a node's push becomes a notification"):
            chat_firefox.notify_a_closed_page(work, push_url, alice, bob)
        with report.check("the chat's server gives a device to one user, and a user at most twenty"):
            _check_devices()
        os.killpg(make.pid, signal.SIGINT)


@contextmanager
def _terminal(work: Path, command: list[str]) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
    """Runs a command in a process group, as a terminal does. It has to end, and to leave no process and no data."""
    log = work / "chat.log"
    # The nodes would not start if the setting reached them.
    environment = {"PATH": os.environ["PATH"], "HOME": str(work), "TMPDIR": str(work), "RELAY_CONFIG": "missing.toml"}
    with log.open("wb") as file:
        process = subprocess.Popen(
            # A background job, as this test may be, passes on to its children that they ignore Ctrl+C.
            ["env", "--default-signal=INT", *command],
            cwd=work,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            process_group=0,
        )
    try:
        yield process, log
        process.wait(TIMEOUT_SECONDS)
        assert not list(work.glob("waystation-chat-*")), "the nodes' data is left"
        until("all processes have ended", lambda: not _signal_group(process.pid, 0))
    finally:
        _signal_group(process.pid, signal.SIGKILL)
        process.wait()


def _signal_group(group: int, number: int) -> bool:
    with suppress(ProcessLookupError):
        os.killpg(group, number)
        return True
    return False


@contextmanager
def _push_service(work: Path) -> Iterator[tuple[str, Path]]:
    """The URL of the library's stand-in for Firefox's push service, and a `waystation` that may push there."""
    log, binary = work / "push-service.log", work / "bin/trusting-waystation"
    with Process("the push service", ["node", work / "clients/js/test/support/autopush.js", work], log):
        until("the push service is ready", lambda: log.read_text().endswith("}\n"))
        ready = json.loads(log.read_text())
        names = ("RELAY_OUTBOUND_CA_FILE", "RELAY_WEB_PUSH_ALLOWED_NETWORKS")
        settings = shlex.join(f"{name}={ready['settings'][name]}" for name in names)
        binary.write_text(f'#!/bin/sh\nexec env {settings} waystation "$@"\n')
        binary.chmod(0o755)
        yield ready["url"], binary


def _start_on_a_taken_port(work: Path) -> None:
    command = ["examples/chat/start.sh", "waystation"]
    with socket.create_server(("127.0.0.1", PORT + 2)), _terminal(work, command) as (start, log):
        assert start.wait(TIMEOUT_SECONDS) == 1, log.read_text()
        assert f"{PORT + 2}" in log.read_text() and "CHAT_PORT" in log.read_text(), log.read_text()


def _check_refusals() -> None:
    sockets = subprocess.check_output(["ss", "--no-header", "--listening", "--numeric", "--tcp", "--udp"], text=True)
    # Earlier checks in this network still hold the reservations of their ports.
    expected = ("127.0.0.1:", f"{RESERVATION_HOST}:")
    others = [line for line in sockets.splitlines() if not line.split()[4].startswith(expected)]
    assert not others, others
    device = "ab" * 32
    for node in (PORT + 1, PORT + 2):
        assert _status(node, "POST", f"/v1/mailboxes/{device}") == 401, "a node admits strangers"
    assert _status(PORT, "PUT", f"/alice/session?device={device}", host="other.example") == 403, "another host"
    assert _status(PORT, "PUT", f"/dave/session?device={device}") == 403, "an unknown user"
    assert _status(PORT, "PUT", "/alice/session?device=ab") == 400, "a malformed id"
    assert _status(PORT, "GET", f"/alice/session?device={device}") == 404, "a link adds a device"
    assert _status(PORT, "GET", "/alice/server.js") == 404, "a file that is not public"


def _check_devices() -> None:
    """Carol has three devices already."""
    statuses = [_status(PORT, "PUT", f"/carol/session?device={number:064x}") for number in range(20)]
    assert statuses == [200] * 17 + [409] * 3, statuses
    assert _status(PORT, "PUT", f"/bob/session?device={0:064x}") == 409


def _status(port: int, method: str, path: str, host: str = "localhost") -> int:
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request(method, path, headers={"Host": f"{host}:{port}"})
        return connection.getresponse().status
