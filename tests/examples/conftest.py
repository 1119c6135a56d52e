"""The choice of pages, and the surroundings in which their commands are typed."""

import os
from pathlib import Path

import pytest

from tests.examples.copies import EXAMPLES


def pytest_addoption(parser):
    parser.addoption("--page", action="append", default=[], help="run only the tests of this page; may be repeated")


def pytest_configure(config):
    config.addinivalue_line("markers", "page(name): the page of the manual that a test is about")
    config.addinivalue_line("markers", "links: the test of the manual's links")


def pytest_collection_modifyitems(config, items):
    if pages := config.getoption("page"):
        items[:] = [item for item in items if any(mark.kwargs["name"] in pages for mark in item.iter_markers("page"))]


@pytest.fixture(scope="session")
def copies():
    """The folder that copies.py has filled."""
    folder = os.environ.get("EXAMPLES_COPIES")
    assert folder, "this test needs the copies and the network that `make examples` makes"
    return Path(folder)


@pytest.fixture(scope="session")
def clone(copies):
    """The copy of the repository in which the examples have their libraries."""
    return copies / EXAMPLES / "waystation"


@pytest.fixture(scope="module")
def environment(binary, module_path):
    """It has none of the developer's settings, and the binary under test is on its PATH."""
    (programs := module_path / "bin").mkdir()
    (programs / "waystation").symlink_to(binary)
    home = str(module_path)
    return {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": home, "TMPDIR": home, "LANG": "C.UTF-8"}
