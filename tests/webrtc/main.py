"""Has WebRTC clients reach each other through the TURN servers of a cluster: `make webrtc`.

Run it in a network of its own, in which nobody else has the default ports.
"""

import argparse
import asyncio
import signal
import sys
import tempfile
from pathlib import Path

import agents
import browser
from cluster import running_cluster
from report import Report

LINKED = 'waystation_turn_link_datagrams_total{direction="to_node"}'
# Of each log, after a failure.
LOG_LINES = 40


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("binary", type=Path, help="the waystation to run")
    parser.add_argument("ips", nargs=2, help="an address for each of the two nodes")
    parser.add_argument("chromium", help="the browser")
    arguments = parser.parse_args()
    # By default the signal would end this process and leave those that it has started.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))

    report, calls = Report(), "a call in Chromium outlives one of the nodes"
    secure = "Chromium opens wss:// and carries a data channel over turns:, at the TLS ports of two nodes"
    with report.check("a cluster starts, and ends"), tempfile.TemporaryDirectory(prefix="waystation-webrtc-") as name:
        folder = Path(name)
        with running_cluster(arguments.binary.resolve(), folder, arguments.ips) as nodes:
            for transport in ("udp", "tcp"):
                with report.check(f"two agents of aioice reach each other over {transport.upper()}"):
                    print(asyncio.run(agents.talk(nodes, transport)))
            with report.check("their data has taken the link between the nodes"):
                assert all(node.metric(LINKED) > 0 for node in nodes), "a node has sent none there"
            with report.check(secure):
                browser.mail_and_call_over_tls(arguments.chromium, folder, nodes)
            with report.check(calls):
                print(browser.call(arguments.chromium, folder, nodes))
            if report.failed:
                _print_logs(folder)
    print(report)
    return 1 if report.failed else 0


def _print_logs(folder: Path) -> None:
    for log in sorted(folder.glob("*.log")):
        print(f"--- {log.stem}", *log.read_text(errors="replace").splitlines()[-LOG_LINES:], sep="\n")


if __name__ == "__main__":
    sys.exit(main())
