"""The fixtures that all suites share. A failed test shows the end of each log in its folders."""

import signal
from contextlib import ExitStack

import pytest

from tests.harness.certificates import Authority
from tests.harness.database import running_database
from tests.harness.node import Node
from tests.harness.tools import provided

LOG_LINES = 30


def pytest_configure():
    # By default the signal would end this process and leave those that it has started.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed:
        folders = [item.funcargs[name] for name in ("tmp_path", "module_path") if name in item.funcargs]
        for log in sorted(log for folder in folders for log in folder.glob("*.log")):
            report.sections.append((str(log), "\n".join(log.read_text(errors="replace").splitlines()[-LOG_LINES:])))
    return report


@pytest.fixture(scope="session")
def binary():
    """The waystation that BINARY names, or else the one that was built last."""
    return provided("tools/binary.sh")


@pytest.fixture(scope="module")
def module_path(tmp_path_factory, request):
    """Like `tmp_path`, for nodes that all tests of a module share."""
    return tmp_path_factory.mktemp(request.path.stem)


@pytest.fixture
def start_node(binary, tmp_path):
    """A function that starts a node with these settings, and waits until it is ready. It stops after the test."""
    with ExitStack() as running:

        def start(name="node", **settings):
            node = Node(name, "here", tmp_path)
            node.wait_until_ready(running.enter_context(node.start(binary, settings)))
            return node

        yield start


@pytest.fixture(scope="module")
def database():
    """A PostgreSQL server that the tests of a module share."""
    with running_database() as server:
        yield server


@pytest.fixture(scope="session")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))
