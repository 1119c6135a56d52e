"""Runs Helm, and reads what it renders."""

import os
import subprocess
import tempfile
from functools import cache
from pathlib import Path

import yaml

from tests.harness.tools import ROOT, provided

CHART = ROOT / "helm" / "waystation"
VALUE_SETS = {path.stem.removesuffix("-values"): path for path in sorted(CHART.glob("ci/*-values.yaml"))}
PROGRAMS = {"helm3": "3", "helm4": "4"}
RELEASE = "relay"
NAME = f"{RELEASE}-waystation"
NAMESPACE = "messaging"
POSTGRES = "postgres.existingSecret=db-app,settings.RELAY_MAX_STORAGE_BYTES=10GiB"

# Helm sees neither the plug-ins nor the clusters of whoever runs the tests.
HOME = tempfile.TemporaryDirectory(prefix="waystation-chart-")
ENVIRONMENT = {"PATH": os.environ["PATH"], "HOME": HOME.name, "KUBECONFIG": os.devnull}


def run(helm: str, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = [provided("tools/helm.sh", PROGRAMS[helm]) / "helm", *arguments, "--namespace", NAMESPACE]
    return subprocess.run(command, env=ENVIRONMENT, check=False, capture_output=True, text=True, timeout=60)


def succeed(helm: str, *arguments: str | Path) -> str:
    """Runs Helm, which must succeed, and returns its output."""
    done = run(helm, *arguments)
    assert done.returncode == 0, f"{helm} {arguments[0]} failed: {done.stderr}"
    return done.stdout


def fail(helm: str, *arguments: str | Path) -> str:
    """Why Helm fails."""
    done = run(helm, *arguments)
    assert done.returncode != 0, f"{helm} {arguments[0]} should have failed"
    return done.stderr


@cache
def rendered(values: str, helm: str = "helm4") -> list[dict]:
    """The objects that the chart consists of with one of `VALUE_SETS`."""
    return parse(succeed(helm, "template", RELEASE, CHART, "--values", VALUE_SETS[values]))


def render(values: str, *options: str | Path) -> list[dict]:
    """The objects that the chart consists of with values as `--set` takes them."""
    return parse(succeed("helm4", "template", RELEASE, CHART, "--set", values, *options))


def parse(manifest: str) -> list[dict]:
    return [item for item in yaml.load_all(manifest, Loader=yaml.CSafeLoader) if item]


def find(objects: list[dict], kind: str, name: str = NAME) -> dict:
    return next(item for item in objects if (item["kind"], item["metadata"]["name"]) == (kind, name))


def container(nodes: dict) -> dict:
    """The relay's container in a StatefulSet."""
    return nodes["spec"]["template"]["spec"]["containers"][0]


def variables(nodes: dict) -> dict:
    return {variable["name"]: variable.get("value") for variable in container(nodes)["env"]}
