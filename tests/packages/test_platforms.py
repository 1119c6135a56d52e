"""The files for Fly.io and Railway: the relay accepts their settings, and has drained before the platform kills it."""

import re
import tomllib

from tests.harness.tools import ROOT

SECRET = {"RELAY_CLUSTER_SECRET": "as long as it has to be"}
FLY = tomllib.loads((ROOT / "deploy/fly.toml").read_text())
RAILWAY = tomllib.loads((ROOT / "deploy/railway.toml").read_text())
VARIABLES = dict(line.split("=", 1) for line in (ROOT / "deploy/railway.env").read_text().splitlines())
DOCKERFILE = (ROOT / "deploy/railway.Dockerfile").read_text()
IMAGE_SETTINGS = dict(re.findall(r"^ENV (RELAY_\w+)=(\S+)$", DOCKERFILE, re.MULTILINE))


def test_on_fly_the_relay_accepts_the_settings(relay):
    checked = relay("check-config", environment=FLY["env"] | SECRET)
    assert (checked.stdout, checked.stderr) == ("OK\n", "")


def test_on_fly_it_has_drained_before_it_is_killed():
    assert int(FLY["env"]["RELAY_DRAIN_TIMEOUT_SECS"]) < FLY["kill_timeout"]


def test_on_fly_the_seeds_are_the_app():
    assert FLY["env"]["RELAY_CLUSTER_SEEDS"] == f"{FLY['app']}.internal:7401"


def test_on_railway_the_relay_accepts_the_settings(relay):
    checked = relay("check-config", environment=IMAGE_SETTINGS | VARIABLES | {"PORT": "3000"})
    assert (checked.stdout, checked.stderr) == ("OK\n", "")


def test_on_railway_it_has_drained_before_it_is_killed():
    for seconds in VARIABLES["RAILWAY_DEPLOYMENT_DRAINING_SECONDS"], RAILWAY["deploy"]["drainingSeconds"]:
        assert int(IMAGE_SETTINGS["RELAY_DRAIN_TIMEOUT_SECS"]) < int(seconds)


def test_on_railway_the_builder_accepts_the_dockerfile():
    for path in VARIABLES["RAILWAY_DOCKERFILE_PATH"], RAILWAY["build"]["dockerfilePath"]:
        assert path == "deploy/railway.Dockerfile"
    assert not re.search(r"(?m)^\s*VOLUME|--mount=type=cache", DOCKERFILE)
