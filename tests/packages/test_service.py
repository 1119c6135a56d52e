"""The package on a clean machine: what is installed serves, confined as its unit says, and survives upgrades."""

import os
import re
import unittest

from artefacts import DEBIAN, PACKAGE, next_version
from documentation import example
from machine import Machine, until

SETTINGS = "/etc/waystation/waystation.toml"
CREDENTIALS = "/run/credentials/waystation.service"
CAP_NET_BIND_SERVICE = 10


class Service(unittest.TestCase):
    def setUp(self) -> None:
        self.machine = Machine(DEBIAN, [os.path.dirname(PACKAGE), os.path.dirname(next_version())])
        self.addCleanup(self.machine.stop)
        self.machine.run("dpkg", "--install", PACKAGE)
        self.machine.await_relay()

    def configure(self, settings: str) -> None:
        self.machine.write(SETTINGS, settings)
        self.machine.run("systemctl", "restart", "waystation")

    def property(self, name: str) -> str:
        return self.machine.run("systemctl", "show", "--value", f"--property={name}", "waystation").strip()

    def node_id(self) -> str:
        return re.search(r"^node +(\S+)", self.machine.run("waystation", "admin", "status"), re.MULTILINE)[1]

    def test_a_fresh_installation_serves(self) -> None:
        self.assertIn("in service", self.machine.run("waystation", "admin", "status"))
        self.assertIn("a vault on node 1 answered", self.machine.run("waystation", "demo", "--once"))
        self.assertEqual(self.machine.run("waystation", "check-config", "--config", SETTINGS), "OK\n")
        self.assertEqual(self.machine.run("systemd-analyze", "verify", "waystation.service"), "")

    def test_the_sandbox_leaves_the_metrics_of_the_process(self) -> None:
        self.assertIn("\nprocess_start_time_seconds ", self.machine.get("http://127.0.0.1:8080/metrics"))

    def test_ports_below_1024_are_opened_with_one_capability(self) -> None:
        self.configure('listen_addr = "0.0.0.0:80"\nturn_tcp_port = 443\n')
        until(lambda: self.machine.succeeds("waystation", "health", "--ready", "http://127.0.0.1:80"), "it is ready")
        self.machine.run("bash", "-c", ": </dev/tcp/127.0.0.1/443")
        status = self.machine.run("cat", f"/proc/{self.property('MainPID')}/status")
        self.assertIn(f"CapEff:\t{1 << CAP_NET_BIND_SERVICE:016x}\n", status)
        self.assertNotIn("Uid:\t0\t", status)

    def test_secrets_are_handed_over(self) -> None:
        self.machine.write("/etc/credstore/waystation.cluster-secret", "as long as it has to be")
        self.configure(
            f'cluster_secret_file = "{CREDENTIALS}/cluster-secret"\n'
            'grpc_addr = "0.0.0.0:7400"\ngossip_addr = "0.0.0.0:7401"\nadvertise_host = "127.0.0.1"\n'
        )
        self.machine.await_relay()
        self.assertIn("(sealed)", self.machine.run("waystation", "admin", "status"))

    def test_limits_are_reloaded_as_the_manual_says(self) -> None:
        self.machine.run("bash", "-c", example("Debian package", "sh", -1))
        self.machine.await_relay()
        self.machine.run("tee", SETTINGS, stdin="rate_limit = 5\n")
        self.assertIn("RELAY_RATE_LIMIT", self.machine.run("waystation", "admin", "reload"))

    def test_the_settings_file_may_be_missing(self) -> None:
        self.machine.run("rm", SETTINGS)
        self.machine.run("systemctl", "restart", "waystation")
        self.machine.await_relay()

    def test_a_wrong_configuration_is_not_tried_again(self) -> None:
        self.configure('listen_addr = "nowhere"\n')
        until(lambda: self.property("ActiveState") == "failed", "the service gives up")
        self.assertEqual((self.property("ExecMainStatus"), self.property("NRestarts")), ("64", "0"))

    def test_a_killed_relay_is_back_and_one_that_left_is_not(self) -> None:
        self.machine.run("systemctl", "kill", "--signal=KILL", "waystation")
        until(lambda: self.property("NRestarts") == "1", "the service is started again")
        self.machine.await_relay()
        self.machine.run("waystation", "admin", "drain")
        until(lambda: self.property("ActiveState") == "inactive", "the node has left")

    def test_an_upgrade_drains_and_keeps_settings_and_data(self) -> None:
        settings = 'region = "here"\n'
        self.configure(settings)
        self.machine.await_relay()
        node, process = self.node_id(), self.property("MainPID")
        self.machine.run("dpkg", "--install", next_version())
        self.machine.await_relay()
        self.assertNotEqual(self.property("MainPID"), process)
        self.assertIn("leaving service", self.machine.run("journalctl", f"_PID={process}"))
        self.assertEqual(self.machine.run("cat", SETTINGS), settings)
        self.assertEqual(self.node_id(), node)

    def test_removal_keeps_data_and_a_purge_deletes_it(self) -> None:
        process = self.property("MainPID")
        self.machine.run("dpkg", "--remove", "waystation")
        self.assertFalse(self.machine.succeeds("test", "-d", f"/proc/{process}"))
        self.machine.run("test", "-d", "/var/lib/waystation/data")
        self.machine.run("dpkg", "--purge", "waystation")
        self.assertEqual(self.machine.run("find", "/var/lib", "/etc", "-name", "*waystation*"), "")
