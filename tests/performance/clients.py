"""Measures the JavaScript library, and the round trips of the commands."""

import json
import os
import subprocess
import sys
import time
from collections import defaultdict

from tests.harness.ports import free_ports
from tests.harness.tools import ROOT, installed, javascript, provided
from tests.performance.files import FAR, NEAR, ROUND_TRIP_SECONDS, Figures, beside_a_distant_line, new_scene

ATTACHMENTS = 20


def library(rounds: int) -> Figures:
    """Returns each figure for each round."""
    javascript("clients/js/bench/ratios")
    programs = {"BINARY": provided("tools/binary.sh"), "NATS_SERVER": provided("tools/nats.sh")}
    variables = {name: str(value) for name, value in (programs | {"CHROMIUM": installed("chromium")}).items()}
    main = ["node", f"{ROOT}/clients/js/bench/ratios/main.js"]
    figures: Figures = json.loads(subprocess.check_output(main, env=os.environ | variables | {"ROUNDS": str(rounds)}))
    return figures


def commands(rounds: int) -> Figures:
    """Returns the round trips that `receive` takes for some small attachments, by its option."""
    return beside_a_distant_line("tests.performance.clients", str(rounds))


def in_namespace(rounds: int) -> Figures:
    figures: Figures = defaultdict(list)
    with new_scene() as scene:
        node = scene.nodes[0]
        node.addresses["LISTEN"] = f"{NEAR}:{free_ports(1)[0]}"
        scene.start_node(node)
        files = [scene.folder / f"{number}.txt" for number in range(ATTACHMENTS)]
        for file in files:
            file.write_bytes(os.urandom(1000))
        for option, value in [("--output", f"{scene.folder}/saved"), ("--exec", "cat >/dev/null")] * rounds:
            sender, recipient = f"sender-{len(scene.peaks)}", f"recipient-{len(scene.peaks)}"
            _, to = map(scene.device, [sender, recipient])
            scene.finish(scene.start(sender, node.url, "send", *(f"--attach={file}" for file in files), to))
            began = time.monotonic()
            scene.finish(scene.start(recipient, node.url.replace(NEAR, FAR), "receive", option, value))
            figures[option].append((time.monotonic() - began) / ROUND_TRIP_SECONDS)
    return figures


if __name__ == "__main__":
    print(json.dumps(in_namespace(int(sys.argv[1]))))
