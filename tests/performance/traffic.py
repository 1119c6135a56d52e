"""Counts the bytes that a device exchanges with a node over TLS, while it is idle and while it sends small readings.

Usage: python -m tests.performance.traffic BINARY [DEVICE…]

Each measurement has a network namespace with only one node and one device, so its counters hold all their
IP packets in both directions. The measurements run side by side, and take five minutes. It fails if a device exceeds
a limit that docs/performance.md promises.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import product
from pathlib import Path

from tests.client.website import SOURCES, bundle
from tests.harness.certificates import Authority
from tests.harness.node import Node
from tests.harness.process import Process
from tests.harness.tools import ROOT, installed, javascript
from tests.harness.until import until

READING_SECONDS = 70
# This time holds four readings, and exactly seven WebSocket pings of a client.
SECONDS = 287
READINGS = SECONDS // READING_SECONDS
# An idle page repeats itself after this time.
PAGE_IDLE_SECONDS = 205
# The handshakes end in this time.
SETTLING_SECONDS = 12
MONTH_SECONDS = 30 * 86400
MAX_MEGABYTES_A_MONTH = 25
MAX_BYTES_A_READING = 1500
HOSTS = {"IPv4": "127.0.0.1", "IPv6": "[::1]"}
TLS_PORT = 8443


@dataclass
class Setting:
    """What a device is told. It trusts the node through `SSL_CERT_FILE` and `NODE_EXTRA_CA_CERTS`."""

    binary: Path
    url: str
    folder: Path
    # The recipient of the readings, or None for a device that only waits.
    backend: str | None


def _rust(setting: Setting) -> list[str | Path]:
    readings = [setting.backend, str(READING_SECONDS)] if setting.backend else []
    return [Path(os.environ["DEVICE_EXAMPLE"]), setting.url, *readings]


def _shell(setting: Setting) -> list[str | Path]:
    key = setting.folder / "device.key"
    subprocess.run([setting.binary, "id", "--key", key], check=True, capture_output=True)
    return [setting.binary, "receive", "--follow", "--key", key, "--url", setting.url]


def _meter_arguments(setting: Setting) -> list[str]:
    return [setting.url, setting.backend, str(READING_SECONDS)] if setting.backend else [setting.url]


def _node(setting: Setting) -> list[str | Path]:
    return [installed("node"), SOURCES / "meter.js", *_meter_arguments(setting)]


def _chromium(setting: Setting) -> list[str | Path]:
    """The page is a file, and no name resolves, so that the browser has no other traffic."""
    page = setting.folder / "meter.html"
    page.write_text(f'<script src="{bundle("meter.js", setting.folder, "iife").name}"></script>')
    flags = ["--headless", "--no-sandbox", "--disable-gpu", "--ignore-certificate-errors", "--remote-debugging-port=0"]
    flags += ["--host-resolver-rules=MAP *.* ~NOTFOUND, EXCLUDE 127.0.0.1", f"--user-data-dir={setting.folder}/profile"]
    return [installed("chromium"), *flags, f"{page.as_uri()}#{','.join(_meter_arguments(setting))}"]


# The command of each device, and whether it can send readings over a connection that it keeps.
DEVICES: dict[str, tuple[Callable[[Setting], list[str | Path]], bool]] = {
    "rust": (_rust, True),
    "shell": (_shell, False),
    "node": (_node, True),
    "chromium": (_chromium, True),
}


def _ip_bytes() -> int:
    """Returns the bytes of all IP packets that the namespace has sent, including their headers."""
    names, values = (line.split() for line in Path("/proc/net/netstat").read_text().splitlines() if "IpExt:" in line)
    version_6 = dict(line.split() for line in Path("/proc/net/snmp6").read_text().splitlines())
    return int(values[names.index("OutOctets")]) + int(version_6["Ip6OutOctets"])


def _count(binary: Path, device: str, family: str, work: str, folder: Path) -> int:
    """Runs inside the namespace, and returns the bytes of `SECONDS`."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    authority = Authority(folder)
    certificate, key = authority.issue("relay", "IP:127.0.0.1", "IP:::1")
    address = f"{HOSTS[family]}:{TLS_PORT}"
    tls = {"RELAY_TLS_CERT": str(certificate), "RELAY_TLS_KEY": str(key), "RELAY_TLS_LISTEN_ADDR": address}
    backend = subprocess.check_output([binary, "id", "--key", folder / "backend.key"], text=True).strip()
    command = DEVICES[device][0](Setting(binary, f"wss://{address}", folder, backend if work == "readings" else None))
    trust = dict.fromkeys(["SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"], str(authority.certificate))
    node = Node("relay", "here", folder)
    with node.start(binary, tls | {"RELAY_SERVICES": "mailbox"}) as relay:
        node.wait_until_ready(relay, 120)
        with Process(device, command, folder / "device.log", {"PATH": os.environ["PATH"]} | trust) as process:
            until("the device is connected", lambda: node.metric("waystation_mailbox_sessions") > 0, 60)
            time.sleep(SETTLING_SECONDS)
            before = _ip_bytes()
            seconds = PAGE_IDLE_SECONDS if device == "chromium" and work == "idle" else SECONDS
            time.sleep(seconds)
            counted = (_ip_bytes() - before) * SECONDS // seconds
            process.check_runs()
            stored = node.metric("waystation_mailbox_blobs")
            if work == "readings" and stored != 1 + READINGS:
                raise RuntimeError(f"{device} has stored {stored} readings")
            return counted


def _measure(binary: str, device: str, family: str, work: str) -> int:
    inside = [sys.executable, "-m", "tests.performance.traffic", "--inside", binary, device, family, work]
    return int(subprocess.check_output(["unshare", "--net", "--map-root-user", *inside], cwd=ROOT))


def main(binary: str, *names: str) -> int:
    devices = names or tuple(DEVICES)
    if "rust" in devices and "DEVICE_EXAMPLE" not in os.environ:
        subprocess.run(["cargo", "build", "--example=device"], cwd=ROOT, check=True)
        os.environ["DEVICE_EXAMPLE"] = str(ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/examples/device")
    if {"node", "chromium"} & set(devices):
        javascript("tests/client")
    runs = [run for run in product(devices, HOSTS, ["idle", "readings"]) if run[2] == "idle" or DEVICES[run[0]][1]]
    with ThreadPoolExecutor(len(runs)) as pool:
        counts = dict(zip(runs, pool.map(lambda run: _measure(os.path.abspath(binary), *run), runs), strict=True))
    is_within_limits = True
    for device, family in product(devices, HOSTS):
        idle = counts[device, family, "idle"]
        megabytes = idle * MONTH_SECONDS / SECONDS / 1e6
        is_within_limits &= megabytes <= MAX_MEGABYTES_A_MONTH
        line = f"{device}, {family}: {megabytes:.1f} MB a month"
        if busy := counts.get((device, family, "readings")):
            reading = (busy - idle) / READINGS
            is_within_limits &= reading <= MAX_BYTES_A_READING
            line += f", and {reading:.0f} bytes for each reading"
        print(line)
    return 0 if is_within_limits else 1


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--inside", path, name, version, kind]:
            with tempfile.TemporaryDirectory() as temporary:
                print(_count(Path(path), name, version, kind, Path(temporary)))
        case []:
            sys.exit(__doc__)
        case arguments:
            sys.exit(main(*arguments))
