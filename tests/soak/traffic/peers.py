"""Runs the libp2p peers of peers.mjs, and counts what they report."""

import json
import os
import subprocess
import threading
from pathlib import Path

from tests.soak.traffic.visits import Traffic


def run_peers(traffic: Traffic, authority: Path) -> None:
    addresses = [f"{node.relay_address},{node.secure_relay_address}" for node in traffic.nodes]
    command = ["node", str(Path(__file__).with_suffix(".mjs")), str(traffic.rate), *addresses]
    environment = os.environ | {"NODE_EXTRA_CA_CERTS": str(authority)}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as peers:
        threading.Thread(target=_kill_at, args=(traffic.stop, peers), daemon=True).start()
        for report in map(json.loads, peers.stdout or ()):
            if "error" in report:
                traffic.tally.failed(report["service"], report["error"].partition("\n")[0])
            else:
                traffic.tally.done(report["service"], report["seconds"])
    if not traffic.stop.is_set():
        raise RuntimeError(f"the libp2p peers ended with {peers.returncode}")


def _kill_at(stop: threading.Event, peers: subprocess.Popen[str]) -> None:
    stop.wait()
    peers.kill()
