"""The settings file that the package installs: complete, and accepted with any of its lines in force."""

import os
import re
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor

from artefacts import relay, unpacked

COMMENTED_OUT = re.compile(r"^#([a-z0-9_]+ = .*)$", re.MULTILINE)
# An empty key is accepted with a warning, because it may be a secret that a template has failed to fill in.
OPEN_RELAY = "OK\nwarning: {} is set but empty, so admission is off and anybody may use this relay"
KEYS = ["auth_secret", "auth_secret_file", "auth_jwks", "auth_issuer"]


def verdict(settings: str) -> str:
    """OK, or what the relay has against these settings."""
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
        file.write(settings)
        file.flush()
        checked = relay("check-config", "--config", file.name)
    return (checked.stdout + checked.stderr).strip()


class SettingsFile(unittest.TestCase):
    def setUp(self) -> None:
        with open(f"{unpacked()}/etc/waystation/waystation.toml") as file:
            self.shipped = file.read()
        self.lines = COMMENTED_OUT.findall(self.shipped)

    def test_it_is_accepted_as_shipped(self) -> None:
        self.assertEqual(verdict(self.shipped), "OK")

    def test_it_has_every_setting_once(self) -> None:
        names = [f"RELAY_{line.split()[0].upper()}" for line in self.lines]
        self.assertEqual(names, re.findall(r"^\| `(RELAY_\w+)`", relay("settings").stdout, re.MULTILINE))

    def test_each_line_may_be_put_in_force(self) -> None:
        with ThreadPoolExecutor(os.cpu_count()) as threads:
            verdicts = dict(zip(self.lines, threads.map(verdict, self.lines)))
        warned = {f'{key} = ""': OPEN_RELAY.format(key) for key in KEYS}
        self.assertEqual({line: said for line, said in verdicts.items() if said != "OK"}, warned)

    def test_all_lines_may_be_put_in_force(self) -> None:
        self.assertEqual(verdict(COMMENTED_OUT.sub(r"\1", self.shipped)), OPEN_RELAY.format("auth_secret"))
