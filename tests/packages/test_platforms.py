"""The files for Fly.io and Railway: the relay accepts their settings, and has drained before the platform kills it."""

import re
import tomllib
import unittest

from artefacts import SOURCES, relay

SECRET = {"RELAY_CLUSTER_SECRET": "as long as it has to be"}


def read(path: str) -> str:
    with open(f"{SOURCES}/deploy/{path}") as file:
        return file.read()


class Fly(unittest.TestCase):
    def setUp(self) -> None:
        self.app = tomllib.loads(read("fly.toml"))

    def test_the_relay_accepts_the_settings(self) -> None:
        checked = relay("check-config", environment=self.app["env"] | SECRET)
        self.assertEqual((checked.stdout, checked.stderr), ("OK\n", ""))

    def test_it_has_drained_before_it_is_killed(self) -> None:
        self.assertLess(int(self.app["env"]["RELAY_DRAIN_TIMEOUT_SECS"]), self.app["kill_timeout"])

    def test_the_seeds_are_the_app(self) -> None:
        self.assertEqual(self.app["env"]["RELAY_CLUSTER_SEEDS"], f"{self.app['app']}.internal:7401")


class Railway(unittest.TestCase):
    def setUp(self) -> None:
        self.service = tomllib.loads(read("railway.toml"))
        self.variables = dict(line.split("=", 1) for line in read("railway.env").splitlines())
        self.dockerfile = read("railway.Dockerfile")
        self.settings = dict(re.findall(r"^ENV (RELAY_\w+)=(\S+)$", self.dockerfile, re.MULTILINE))

    def test_the_relay_accepts_the_settings(self) -> None:
        checked = relay("check-config", environment=self.settings | self.variables | {"PORT": "3000"})
        self.assertEqual((checked.stdout, checked.stderr), ("OK\n", ""))

    def test_it_has_drained_before_it_is_killed(self) -> None:
        for seconds in self.variables["RAILWAY_DEPLOYMENT_DRAINING_SECONDS"], self.service["deploy"]["drainingSeconds"]:
            self.assertLess(int(self.settings["RELAY_DRAIN_TIMEOUT_SECS"]), int(seconds))

    def test_the_builder_accepts_the_dockerfile(self) -> None:
        for path in self.variables["RAILWAY_DOCKERFILE_PATH"], self.service["build"]["dockerfilePath"]:
            self.assertEqual(path, "deploy/railway.Dockerfile")
        self.assertNotRegex(self.dockerfile, r"(?m)^\s*VOLUME|--mount=type=cache")
