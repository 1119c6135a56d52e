"""A private network: a bridge, a namespace for each machine, and rules that drop packets between machines.

Clients run in the namespace of the bridge. Their packets are not forwarded, so no rule affects them.
"""

import itertools
import os
import subprocess
import sys
import threading
from contextlib import contextmanager

from tests.harness.tools import installed
from tests.nemesis.testbed.system import run

SUBNET = "10.77.0"
# Packets between regions pass the machine of this name.
ROUTER = "router"
OUTER_NAMESPACE = "NEMESIS_OUTER_NAMESPACE"
# These commands fail on a machine that lacks something.
NEEDS = {
    "network and mount namespaces": "mount -t tmpfs tmpfs /run",
    "bridges and veth pairs": "ip link add name hub type bridge && ip link add name one type veth peer name other",
    "nftables for bridges": """nft 'add table bridge t; add chain bridge t c { type filter hook forward priority 0; };
        add rule bridge t c ether type ip numgen random mod 100 lt 20 drop'""",
}
NEEDS_OF_REGIONS = {"access to /dev/net/tun": "ip tuntap add lines mode tun"}


def is_in_private_namespaces():
    current = os.readlink("/proc/self/ns/net")
    return os.environ.get(OUTER_NAMESPACE, current) != current


def enter_private_namespaces(has_regions):
    """Starts this program again in network and mount namespaces of its own, where nothing can be fetched."""
    installed("ip", "iproute2")
    installed("nft", "nftables")
    command = ["unshare", "--mount", "--net", *(["--map-root-user"] if os.getuid() else [])]
    for need, probe in (NEEDS | (NEEDS_OF_REGIONS if has_regions else {})).items():
        if subprocess.call([*command, "sh", "-c", probe]):
            sys.exit(f"This test needs {need}.")
    environment = os.environ | {OUTER_NAMESPACE: os.readlink("/proc/self/ns/net")}
    os.execvpe(command[0], [*command, sys.executable, *sys.orig_argv[1:]], environment)


class Machine:
    """A network namespace with one address on the bridge. A command that begins with `inside` runs in it."""

    def __init__(self, name, number):
        self.name = name
        self.ip = f"{SUBNET}.{number}"
        self.inside = ("nsenter", f"--net=/run/netns/{name}")
        cable = f"link add name to-{name} type veth peer name eth0 address 02:00:00:00:00:{number:02x} netns {name}"
        run("ip", "-batch", "-", lines=[f"netns add {name}", cable, f"link set to-{name} master hub up"])
        interfaces = ["link set lo up", f"addr add {self.ip}/24 dev eth0", "link set eth0 up"]
        run("ip", "-n", name, "-batch", "-", lines=interfaces)


class Network:
    """The bridge. It keeps its file of host names in `folder`."""

    def __init__(self, folder):
        if not is_in_private_namespaces():
            raise RuntimeError("call enter_private_namespaces() first")
        self._numbers = itertools.count(11)
        self._rules = []
        self._lock = threading.Lock()
        self._hosts = folder / "hosts"
        self.set_host_names({})
        run("mount", "--bind", self._hosts, "/etc/hosts")
        # `ip netns` keeps its names in /run.
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        bridge = ["link add name hub address 02:00:00:00:01:01 type bridge", f"addr add {SUBNET}.1/24 dev hub"]
        run("ip", "-batch", "-", lines=["link set lo up", *bridge, "link set hub up"])
        chain = "add chain bridge cuts between { type filter hook forward priority 0; }"
        run("nft", "-f", "-", lines=["add table bridge cuts", chain])

    def add_machine(self, name):
        return Machine(name, next(self._numbers))

    def set_host_names(self, addresses):
        """Makes each name resolve to its list of addresses, on all machines."""
        lines = [f"{ip} {name}\n" for name, ips in {"localhost": ["127.0.0.1"], **addresses}.items() for ip in ips]
        self._hosts.write_text("".join(lines))

    @contextmanager
    def dropping(self, rules):
        """Drops the packets that match one of these nftables rules, until the `with` block ends."""
        self._change(self._rules.append, rules)
        try:
            yield
        finally:
            self._change(self._rules.remove, rules)

    def _change(self, operation, rules):
        """Replaces all rules in one transaction, so that cuts which overlap leave no gap."""
        with self._lock:
            operation(rules)
            lines = [f"add rule bridge cuts between {rule} drop" for group in self._rules for rule in group]
            run("nft", "-f", "-", lines=["flush chain bridge cuts between", *lines])


def one_way(sources, targets, protocol=None):
    """Rules for the packets from some machines to others."""
    source, target = (", ".join(machine.ip for machine in side) for side in (sources, targets))
    return [f"ip saddr {{ {source} }} ip daddr {{ {target} }}" + (f" ip protocol {protocol}" if protocol else "")]


def both_ways(these, those, protocol=None):
    return one_way(these, those, protocol) + one_way(those, these, protocol)


def random_share(percent):
    """Rules for a share of all packets between machines. Those that pass the router are exposed only once."""
    return [f'iifname != "to-{ROUTER}" ether type ip numgen random mod 100 lt {percent}']
