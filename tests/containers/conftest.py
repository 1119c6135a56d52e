"""Starts an engine unless one runs, and builds the image. A failed test shows the end of each container's log."""

import os
from contextlib import ExitStack

import pytest

from tests.containers.compose import CONTAINERS
from tests.containers.engine import LABEL, CommandFailed, docker, last_words, remove_labelled, run
from tests.harness.tools import ROOT

ENGINE = ROOT / "scripts/tools/docker.sh"


def pytest_addoption(parser):
    parser.addoption("--from-source", action="store_true", help="compile both images, and test Railway's too")


def pytest_ignore_collect(collection_path, config):
    # Railway's image can only be compiled from source.
    return (collection_path.name == "test_railway.py" and not config.getoption("from_source", False)) or None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.failed and call.when == "call":
        if item.path.name == "test_compose.py":
            item.parent.add_marker(pytest.mark.skip(reason=f"it builds on {item.name}, which has failed"))
        for label in (f"label={LABEL}", CONTAINERS):
            names = docker("ps", "--all", "--filter", label, "--format", "{{.Names}}").split()
            report.sections += [(name, last_words(name, 8)) for name in names]
    return report


@pytest.fixture(scope="package", autouse=True)
def image(request):
    with ExitStack() as undo, pytest.MonkeyPatch.context() as patch:
        try:
            run(ENGINE, "running")
        except CommandFailed:
            undo.callback(run, ENGINE, "stop")
        patch.setenv("DOCKER_HOST", run(ENGINE, "start").strip())
        variables = {"BINARY": "", "SOURCE_URL": "https://git.example/waystation"}
        if not request.config.getoption("from_source", False):
            variables["BINARY"] = str(request.getfixturevalue("binary"))
            variables["BASE"] = os.environ.get("BASE") or "waystation-base"
        run(ROOT / "scripts/image.sh", env=os.environ | variables)
        remove_labelled()
        yield "waystation:latest"
        remove_labelled()
