"""Each test has its own nodes and browser, so several can run side by side."""

from contextlib import ExitStack

import pytest

from tests.client.scene import Scene
from tests.harness.tools import javascript


def pytest_addoption(parser):
    parser.addoption("--idle-seconds", type=int, default=6, help="the idle timeout to outlast; nodes have 300")
    parser.addoption("--megabytes", type=int, default=2, help="the size of the attachment; 500 or more is judged")


@pytest.fixture(scope="session")
def library():
    javascript("examples", "tests/client", "tests/interop")


@pytest.fixture
def scene(binary, library, tmp_path):
    with ExitStack() as running:
        scene = Scene(binary, tmp_path, running)
        yield scene
        assert not scene.uncaught, "a page has uncaught errors"
