"""A test that asks for `program` or `release` runs with both versions of Helm."""

from contextlib import ExitStack

import pytest

from tests.chart.api import ApiServer
from tests.chart.helm import PROGRAMS
from tests.chart.release import Release


@pytest.fixture(params=PROGRAMS)
def program(request):
    return request.param


@pytest.fixture(scope="session")
def server(tmp_path_factory, authority):
    with ExitStack() as running:
        yield ApiServer(tmp_path_factory.mktemp("api-server"), authority, running)


@pytest.fixture
def release(program, server):
    """A release that is not yet installed, in an empty cluster."""
    yield Release(program, server)
    server.clear()
