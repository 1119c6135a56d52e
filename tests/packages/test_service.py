"""The package on a clean machine: what is installed serves, confined as its unit says, and survives upgrades."""

import re
import subprocess

import pytest

from tests.harness.until import until
from tests.packages.machine import SETTINGS, Machine

CREDENTIALS = "/run/credentials/waystation.service"
CAP_NET_BIND_SERVICE = 10


@pytest.fixture
def machine(boot, package):
    machine = boot()
    machine.run("dpkg", "--install", package)
    machine.await_relay()
    return machine


@pytest.fixture
def next_version(package):
    """The same package with a later version."""
    folder, later = package.with_name("next"), package.with_name("next.deb")
    subprocess.run(["dpkg-deb", "--raw-extract", package, folder], check=True)
    subprocess.run(["sed", "--in-place", "s/^Version: .*/&+next/", folder / "DEBIAN/control"], check=True)
    subprocess.run(["dpkg-deb", "--build", "-Znone", folder, later], check=True)
    return later


def unit(machine: Machine, name: str) -> str:
    """A property of the service, as systemd shows it."""
    return machine.run("systemctl", "show", "--value", f"--property={name}", "waystation").strip()


def node_id(machine: Machine) -> str:
    return re.search(r"^node +(\S+)", machine.run("waystation", "admin", "status"), re.MULTILINE)[1]


def test_a_fresh_installation_serves(machine):
    assert "in service" in machine.run("waystation", "admin", "status")
    assert "a vault on node 1 answered" in machine.run("waystation", "demo", "--once")
    assert machine.run("waystation", "check-config", "--config", SETTINGS) == "OK\n"
    assert machine.run("systemd-analyze", "verify", "waystation.service") == ""


def test_the_sandbox_leaves_the_metrics_of_the_process(machine):
    assert "\nprocess_start_time_seconds " in machine.get("http://127.0.0.1:8080/metrics")


def test_ports_below_1024_are_opened_with_one_capability(machine):
    machine.configure('listen_addr = "0.0.0.0:80"\nturn_tcp_port = 443\n')
    until("it is ready", lambda: machine.succeeds("waystation", "health", "--ready", "http://127.0.0.1:80"))
    machine.run("bash", "-c", ": </dev/tcp/127.0.0.1/443")
    status = machine.run("cat", f"/proc/{unit(machine, 'MainPID')}/status")
    assert f"CapEff:\t{1 << CAP_NET_BIND_SERVICE:016x}\n" in status
    assert "Uid:\t0\t" not in status


def test_secrets_are_handed_over(machine):
    machine.write("/etc/credstore/waystation.cluster-secret", "as long as it has to be")
    machine.configure(
        f'cluster_secret_file = "{CREDENTIALS}/cluster-secret"\n'
        'grpc_addr = "0.0.0.0:7400"\ngossip_addr = "0.0.0.0:7401"\nadvertise_host = "127.0.0.1"\n'
    )
    machine.await_relay()
    assert "(sealed)" in machine.run("waystation", "admin", "status")


def test_limits_are_reloaded_and_other_users_cannot_read_the_settings(machine):
    assert machine.run("stat", "--format=%U:%G %a", SETTINGS) == "root:waystation 640\n"
    machine.run("tee", SETTINGS, stdin="rate_limit = 5\n")
    assert "RELAY_RATE_LIMIT" in machine.run("waystation", "admin", "reload")


def test_so_they_are_from_a_file_that_only_root_could_read(machine):
    machine.configure("rate_limit = 4\n")
    machine.await_relay()
    machine.run("tee", SETTINGS, stdin="rate_limit = 5\n")
    assert "RELAY_RATE_LIMIT" in machine.run("waystation", "admin", "reload")


def test_the_settings_file_may_be_empty_but_not_missing(machine):
    machine.run("systemctl", "stop", "waystation")
    machine.run("rm", SETTINGS)
    assert not machine.succeeds("systemctl", "start", "waystation")
    assert unit(machine, "MainPID") == "0"
    machine.configure("")
    machine.await_relay()


def test_only_root_and_the_service_are_operators(machine):
    """The node has to learn who owns a socket from inside its sandbox."""
    def is_operator(user: str) -> bool:
        admin = ("runuser", "-u", user, "--", "waystation", "admin")
        assert "in service" in machine.run(*admin, "status")
        return machine.succeeds(*admin, "reload")

    assert [is_operator(user) for user in ("root", "waystation", "nobody")] == [True, True, False]


def test_a_wrong_configuration_is_not_tried_again(machine):
    machine.configure('listen_addr = "nowhere"\n')
    until("the service gives up", lambda: unit(machine, "ActiveState") == "failed")
    assert (unit(machine, "ExecMainStatus"), unit(machine, "NRestarts")) == ("64", "0")


def test_a_killed_relay_is_back_and_one_that_left_is_not(machine):
    machine.run("systemctl", "kill", "--signal=KILL", "waystation")
    until("the service is started again", lambda: unit(machine, "NRestarts") == "1")
    machine.await_relay()
    machine.run("waystation", "admin", "drain")
    until("the node has left", lambda: unit(machine, "ActiveState") == "inactive")


def test_an_upgrade_drains_and_keeps_settings_and_data(machine, next_version):
    settings = 'region = "here"\n'
    machine.configure(settings)
    machine.await_relay()
    node, process = node_id(machine), unit(machine, "MainPID")
    machine.run("dpkg", "--install", next_version)
    machine.await_relay()
    assert unit(machine, "MainPID") != process
    assert "leaving service" in machine.run("journalctl", f"_PID={process}")
    assert machine.run("cat", SETTINGS) == settings
    assert node_id(machine) == node


def test_removal_keeps_data_and_a_purge_deletes_it(machine):
    process = unit(machine, "MainPID")
    machine.run("dpkg", "--remove", "waystation")
    assert not machine.succeeds("test", "-d", f"/proc/{process}")
    machine.run("test", "-d", "/var/lib/waystation/data")
    machine.run("dpkg", "--purge", "waystation")
    assert machine.run("find", "/var/lib", "/etc", "-name", "*waystation*") == ""
