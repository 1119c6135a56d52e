"""The settings file that the package installs: complete, and accepted with any of its lines in force."""

import os
import re
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

COMMENTED_OUT = re.compile(r"^#([a-z0-9_]+ = .*)$", re.MULTILINE)
# An empty key is accepted with a warning, because it may be a secret that a template has failed to fill in.
OPEN_RELAY = "OK\nwarning: {} is set but empty, so admission is off and anybody may use this relay"
KEYS = ["auth_secret", "auth_secret_file", "auth_jwks", "auth_issuer"]


def verdict(relay, settings: str) -> str:
    """OK, or what the relay has against these settings."""
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
        file.write(settings)
        file.flush()
        checked = relay("check-config", "--config", file.name)
    return (checked.stdout + checked.stderr).strip()


@pytest.fixture
def shipped(unpacked):
    return (unpacked / "etc/waystation/waystation.toml").read_text()


def test_it_is_accepted_as_shipped(relay, shipped):
    assert verdict(relay, shipped) == "OK"


def test_it_has_every_setting_once(relay, shipped):
    names = [f"RELAY_{line.split()[0].upper()}" for line in COMMENTED_OUT.findall(shipped)]
    assert names == re.findall(r"^\| `(RELAY_\w+)`", relay("settings").stdout, re.MULTILINE)


def test_each_line_may_be_put_in_force(relay, shipped):
    lines = COMMENTED_OUT.findall(shipped)
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        verdicts = dict(zip(lines, threads.map(partial(verdict, relay), lines)))
    warned = {f'{key} = ""': OPEN_RELAY.format(key) for key in KEYS}
    assert {line: said for line, said in verdicts.items() if said != "OK"} == warned


def test_all_lines_may_be_put_in_force(relay, shipped):
    assert verdict(relay, COMMENTED_OUT.sub(r"\1", shipped)) == OPEN_RELAY.format("auth_secret")
