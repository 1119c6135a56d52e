"""The tests of a module share one page, which shows the module's `cluster`."""

import pytest

from tests.console.browser import tab
from tests.console.watch import Watch


@pytest.fixture(scope="module")
def watch(cluster):
    with tab() as page:
        yield Watch(cluster, page)
