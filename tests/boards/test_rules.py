"""The form of the alert rules, and their tests for promtool."""

import re
import subprocess

import pytest

from tests.boards.prometheus import RULES
from tests.harness.tools import ROOT, provided

RULE_TESTS = sorted((ROOT / "tests/boards/rules").glob("*.yaml"))


def test_the_alert_rules_are_well_formed():
    subprocess.run([provided("tools/prometheus.sh", "promtool") / "promtool", "check", "rules", RULES], check=True)


@pytest.mark.parametrize("file", RULE_TESTS, ids=lambda file: file.stem)
def test_alerts_fire_and_stay_silent(file):
    subprocess.run([provided("tools/prometheus.sh", "promtool") / "promtool", "test", "rules", file], check=True)


def test_each_alert_has_a_test_that_sees_it_fire():
    alerts = set(re.findall(r"- alert: (\w+)", RULES.read_text()))
    assert alerts <= {name for file in RULE_TESTS for name in re.findall(r'alertname="(\w+)"', file.read_text())}
