"""A tab of Chromium."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from playwright.sync_api import Page, expect, sync_playwright

from tests.harness.tools import installed

# Long enough for a machine that is busy with other work.
TIMEOUT_MS = 30_000


@contextmanager
def tab(*flags: str, **options: Any) -> Iterator[Page]:
    """An empty tab with these flags of Chromium and options of Playwright's `new_page`, until the `with` block ends."""
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        arguments = ["--disable-gpu", "--disable-quic", "--no-proxy-server", *flags]
        with playwright.chromium.launch(executable_path=installed("chromium"), args=arguments) as browser:
            page = browser.new_page(**options)
            page.set_default_timeout(TIMEOUT_MS)
            yield page
