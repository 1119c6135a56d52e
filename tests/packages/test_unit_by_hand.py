"""The unit without the package, installed as the documentation says."""

from tests.harness.tools import ROOT
from tests.packages.documentation import example


def test_it_serves(boot, unpacked):
    machine = boot()
    machine.run("install", unpacked / "usr/bin/waystation", "/usr/local/bin/")
    machine.run("bash", "-c", f"cd {ROOT}\n{example('systemd by hand', 'sh')}")
    machine.await_relay()
