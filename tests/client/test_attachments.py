"""A benchmark of attachments in Chromium, across two nodes with admission. `--megabytes` sets the size of the file."""

import hashlib
import os
import statistics
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from playwright.sync_api import Page, sync_playwright

from tests.client.line import slow_line
from tests.client.scene import Scene
from tests.client.website import LIBRARY_PAGE, serving
from tests.harness.tools import ROOT, installed

MB = 1_000_000
# A smaller file shows only that the benchmark works, and its figures are not judged.
JUDGED_MEGABYTES = 500
MAX_GROWTH_MB = 250
MAX_DELAY_MS = 1000


def test_on_rocksdb_a_page_streams_an_attachment_to_its_disk_and_messages_pass_it(scene, pytestconfig):
    _measure(scene, "RocksDB", pytestconfig.getoption("megabytes"))


def test_on_postgres_a_page_streams_an_attachment_to_its_disk_and_messages_pass_it(database, scene, pytestconfig):
    scene.settings |= database.settings
    _measure(scene, "PostgreSQL", pytestconfig.getoption("megabytes"))


def _measure(scene: Scene, store: str, megabytes: int) -> None:
    original, digest = scene.folder / "original", hashlib.sha256()
    with original.open("wb") as file:
        for _ in range(megabytes):
            digest.update(piece := os.urandom(MB))
            file.write(piece)
    scene.require_tokens()
    # The file is stored twice, since one copy goes up while the other comes down.
    scene.settings["RELAY_MAX_STORAGE_BYTES"] = str(3 * megabytes * MB)
    nodes = scene.start_nodes(2)
    setup = {"tokens": [scene.token(name, "1d") for name in ("alice", "bob")], "timeoutMs": 120_000 + 3000 * megabytes}
    page = _open_page(scene, original)

    def call(step: str, urls: list[str]) -> Any:
        function = f"async (setup) => (await import('./attachments.js')).{step}(setup)"
        return page.evaluate(function, setup | {"urls": urls})

    idle, growths = _memory_mb(scene.folder), []
    for step in ("upload", "save"):
        began = time.monotonic()
        with _sampling(scene.folder) as samples:
            call(step, [node.url for node in nodes])
        growths.append(max(samples) - idle)
        seconds = time.monotonic() - began
        print(f"{store}: {step} of {megabytes} MB in {seconds:.0f} s; Chromium grew from {idle} to {max(samples)} MB")
    assert bytes(call("hashSaved", [])) == digest.digest(), "the saved file differs"

    began = time.monotonic()
    delays = call("talk", [scene.running.enter_context(slow_line(node)) for node in nodes])
    print(
        f"{store}: at {8 * megabytes / (time.monotonic() - began):.1f} Mbit/s up and down, {len(delays)} texts and "
        f"offers took {statistics.median(delays):.0f} ms in the median, and {max(delays):.0f} ms at most"
    )
    if megabytes >= JUDGED_MEGABYTES:
        assert max(growths) <= MAX_GROWTH_MB and max(delays) <= MAX_DELAY_MS, "a figure above is past its limit"


def _open_page(scene: Scene, picked: Path) -> Page:
    """The browser gets a profile, because a private window keeps its files in memory."""
    chromium = scene.running.enter_context(sync_playwright()).chromium
    profile = chromium.launch_persistent_context(
        scene.folder / "profile", executable_path=installed("chromium"), args=["--disable-gpu", "--no-proxy-server"]
    )
    page = scene.running.enter_context(profile).new_page()
    page.on("pageerror", lambda error: scene.uncaught.append(error))
    page.goto(scene.running.enter_context(serving(ROOT)) + LIBRARY_PAGE)
    page.evaluate("document.body.innerHTML = '<input type=file>'")
    page.set_input_files("input", picked)
    return page


def _memory_mb(folder: Path) -> int:
    """The private and shared memory of all processes of the browser whose profile is in the folder."""
    kilobytes, has_renderer = 0, False
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if f"--user-data-dir={folder}".encode() in (command := (process / "cmdline").read_bytes()):
                has_renderer |= b"--type=renderer" in command
                lines = (process / "status").read_text().splitlines()
                kilobytes += sum(int(line.split()[1]) for line in lines if line.startswith(("RssAnon", "RssShmem")))
    assert has_renderer, "the page's process was not found"
    return kilobytes * 1024 // MB


@contextmanager
def _sampling(folder: Path) -> Iterator[list[int]]:
    samples, ended = [_memory_mb(folder)], threading.Event()

    def sample() -> None:
        while not ended.wait(0.2):
            samples.append(_memory_mb(folder))

    threading.Thread(target=sample, daemon=True).start()
    try:
        yield samples
    finally:
        ended.set()
