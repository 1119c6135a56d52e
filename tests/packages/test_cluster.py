"""Two machines with the settings that the documentation has for a cluster."""

from tests.harness.until import until
from tests.packages.documentation import example

SECRET = "/etc/waystation/cluster-secret"


def test_two_machines_find_each_other(boot, package):
    machines = [boot(), boot()]
    for machine in machines:
        machine.run("dpkg", "--install", package)
    names = "".join(f"{address} waystation.example\n" for address in machines[0].connect(machines[1]))
    for machine in machines:
        machine.write("/etc/hosts", names)
        machine.run("chmod", "0644", "/etc/hosts")
        machine.run("install", "--group=waystation", "--mode=0640", "/dev/stdin", SECRET, stdin="one secret for both of them")
        machine.configure(example("Debian package", "toml"))
    for machine in machines:
        until("a cluster of two", lambda one=machine: "2 in service, 0 drain (sealed)" in one.run("waystation", "admin", "status"))
