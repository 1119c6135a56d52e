"""The unit without the package, installed as the documentation says."""

import unittest

from artefacts import DEBIAN, SOURCES, unpacked
from documentation import example
from machine import Machine


class UnitByHand(unittest.TestCase):
    def test_it_serves(self) -> None:
        machine = Machine(DEBIAN, [f"{SOURCES}/deploy", unpacked()])
        self.addCleanup(machine.stop)
        machine.run("install", f"{unpacked()}/usr/bin/waystation", "/usr/local/bin/")
        machine.run("bash", "-c", f"cd {SOURCES}\n{example('systemd by hand', 'sh')}")
        machine.await_relay()
