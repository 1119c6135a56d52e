"""The lines between regions. All packets from one region to another pass a machine that runs `router.py`.

They keep their addresses and cross the bridge, so the rules of `network.py` apply to them too.
"""

import json
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.nemesis.testbed.network import ROUTER, Machine, Network
from tests.nemesis.testbed.system import ENVIRONMENT, run

ROUND_TRIP_SECONDS = {
    frozenset({one, other}): seconds
    for one, others in {
        "us": {"eu": 0.08},
        "ap": {"eu": 0.3, "us": 0.15},
        "sa": {"eu": 0.2, "us": 0.12, "ap": 0.3},
        "af": {"eu": 0.15, "us": 0.22, "ap": 0.25, "sa": 0.3},
    }.items()
    for other, seconds in others.items()
}
DEVICE = "lines"


class Lines:
    """One line for each pair of regions, with `mbit` Mbit/s in each direction, that loses `loss` percent."""

    def __init__(self, network: Network, mbit: float, loss: float) -> None:
        self._loss = loss
        self._machine = network.add_machine(ROUTER)
        self._mbit = dict.fromkeys(ROUND_TRIP_SECONDS, mbit)
        self._region_of: dict[Machine, str] = {}
        self._lock = threading.Lock()
        self._route_through_device()
        chain = "add chain ip resets between { type filter hook forward priority 0; }"
        self._run_nft(["add table ip resets", chain])
        command = [*self._machine.inside, sys.executable, str(Path(__file__).with_name("router.py")), DEVICE]
        pipe = subprocess.PIPE
        self._router = subprocess.Popen(command, env=ENVIRONMENT, stdin=pipe, stdout=pipe, text=True)

    def close(self) -> None:
        self._router.communicate()

    def connect(self, machine: Machine, region: str) -> None:
        """Places a machine in a region."""
        with self._lock:
            for other in [other for other, there in self._region_of.items() if there != region]:
                for source, target in ((machine, other), (other, machine)):
                    run("ip", "-n", source.name, "route", "add", target.ip, "via", self._machine.ip)
            self._region_of[machine] = region
            self._configure()

    @contextmanager
    def narrowed(self, regions: Iterable[str], mbit: float) -> Iterator[None]:
        """Slows the line between two regions down until the `with` block ends."""
        line = frozenset(regions)
        usual = self._mbit[line]
        self._set_rate(line, mbit)
        try:
            yield
        finally:
            self._set_rate(line, usual)

    @contextmanager
    def resetting(self, rules: list[str]) -> Iterator[None]:
        """Answers the TCP packets that match one of these nftables rules with a reset, until the `with` block ends."""
        self._run_nft([f"add rule ip resets between {rule} reject with tcp reset" for rule in rules])
        try:
            yield
        finally:
            self._run_nft(["flush chain ip resets between"])

    def _route_through_device(self) -> None:
        """Packets from the bridge go into the device, and those that come out of it go back to the bridge."""
        settings = {"ip_forward": 1} | {f"conf/{name}/rp_filter": 0 for name in ("all", "default", "eth0")}
        writes = [f"echo {value} > /proc/sys/net/ipv4/{name}" for name, value in settings.items()]
        run(*self._machine.inside, "sh", "-e", lines=writes)
        device = [f"tuntap add {DEVICE} mode tun", f"link set {DEVICE} txqueuelen 10000 up"]
        routes = [f"route add default dev {DEVICE} table 1", "rule add iif eth0 table 1"]
        run("ip", "-n", self._machine.name, "-batch", "-", lines=device + routes)

    def _run_nft(self, commands: list[str]) -> None:
        run(*self._machine.inside, "nft", "-f", "-", lines=commands)

    def _set_rate(self, line: frozenset[str], mbit: float) -> None:
        with self._lock:
            self._mbit[line] = mbit
            self._configure()

    def _configure(self) -> None:
        regions = {machine.ip: region for machine, region in self._region_of.items()}
        lines = [(list(line), seconds, self._mbit[line]) for line, seconds in ROUND_TRIP_SECONDS.items()]
        print(json.dumps({"regions": regions, "lines": lines, "loss": self._loss}), file=self._router.stdin, flush=True)
        assert self._router.stdout
        if not self._router.stdout.readline():
            raise RuntimeError("the router between the regions has ended")
