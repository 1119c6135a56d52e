"""The binary that `make small-client` builds."""

import subprocess
from pathlib import Path

import pytest

from tests.harness.tools import ROOT


@pytest.fixture(scope="module")
def client():
    return Path(subprocess.check_output(["make", "-s", "small-client", "PROFILE=debug"], cwd=ROOT, text=True).strip())


def test_it_carries_a_message(binary, client, carry_message):
    carry_message(binary, client)


def test_its_commands_have_the_relays_arguments(binary, client):
    for command in "id", "send", "receive":
        whole, small = (subprocess.check_output([program, command, "--help"]) for program in (binary, client))
        assert whole == small


def test_it_says_why_it_cannot_run_a_node(client):
    for arguments in [], ["serve"]:
        ended = subprocess.run([client, *arguments], capture_output=True, text=True, check=False)
        assert ended.returncode == 64 and "small client" in ended.stderr
