"""The settings file that the package installs: complete, and accepted with any line in force but an empty lock."""

import os
import re
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

COMMENTED_OUT = re.compile(r"^#([a-z0-9_]+ = .*)$", re.MULTILINE)
# An empty lock may be a secret that a template has failed to fill in. These are some of them.
LOCKS = {"auth_secret", "auth_jwks", "auth_issuer", "cluster_secret", "metrics_token", "p2p_reservation_peers"}
EMPTY = "is set but empty"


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


def test_all_lines_but_empty_locks_may_be_put_in_force(relay, shipped):
    lines = COMMENTED_OUT.findall(shipped)
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        verdicts = dict(zip(lines, threads.map(partial(verdict, relay), lines)))
    locks = {line for line, said in verdicts.items() if line.endswith('""') and EMPTY in said and "OK" not in said}
    assert {f'{name} = ""' for name in LOCKS} <= locks
    # Services that need a token are a lock without a key.
    others = [line for line in lines if line not in locks and not line.startswith("auth_services")]
    assert {line: verdicts[line] for line in others if verdicts[line] != "OK"} == {}
    assert verdict(relay, "\n".join(others)) == "OK"
