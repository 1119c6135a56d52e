"""Takes pictures of the console, of `waystation demo` and of a sick cluster: `make screenshot`."""

import argparse
import re
import subprocess
import tempfile
from pathlib import Path

from playwright.sync_api import expect

from tests.console.browser import tab
from tests.console.sick_cluster import running_sick_cluster
from tests.harness.process import Process
from tests.harness.tools import ROOT, provided
from tests.harness.until import until

# The plots begin with a minute, and are full when they show more.
FULL = re.compile(r"^(6[5-9]|[78]\d) s ago")
FULL_TIMEOUT_MS = 120_000


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("picture", type=Path, help="the PNG of the demo; the other one gets -problems in its name")
    arguments = parser.parse_args()
    binary = provided("tools/binary.sh")
    # The page takes this font where it is installed, so that the picture is the same on every machine.
    if subprocess.call([ROOT / "deploy/debian/require.sh", "fonts-inter"]) != 0:
        print("the font Inter is missing, so the picture has another")
    second = arguments.picture.with_stem(f"{arguments.picture.stem}-problems")
    with tempfile.TemporaryDirectory(prefix="waystation-console-") as folder:
        _demo(binary, Path(folder), arguments.picture)
        _sick_cluster(binary, Path(folder), second)
    for picture in (arguments.picture, second):
        print(f"wrote {picture}, {picture.stat().st_size // 1024} KiB")


def _demo(binary: Path, folder: Path, picture: Path) -> None:
    log = folder / "demo.log"
    with (
        Process("the demo", [binary, "demo"], log) as demo,
        tab(viewport={"width": 1200, "height": 720}, color_scheme="light") as page,
    ):
        printed = until("the demo runs", lambda: demo.check_runs() or re.search(r"http://\S+", log.read_text()))
        page.goto(printed[0])
        expect(page.locator(".times").first).to_have_text(FULL, timeout=FULL_TIMEOUT_MS)
        page.screenshot(path=picture, full_page=True)


def _sick_cluster(binary: Path, folder: Path, picture: Path) -> None:
    with (
        running_sick_cluster(binary, folder) as cluster,
        tab(viewport={"width": 1200, "height": 720}, color_scheme="light") as page,
    ):
        cluster.start(cluster.nodes[3])
        cluster.start_console()
        page.goto(f"http://{cluster.console_address}/")
        expect(page.locator("#problems-title")).to_have_text("2 problems")
        cluster.shut_out(cluster.nodes[1])
        cluster.processes[cluster.nodes[2]].kill()
        expect(page.locator(".node .state")).to_contain_text(["not ready", "down"])
        expect(page.locator("#problems-title")).to_have_text("4 problems")
        bottom = page.locator("#plots").bounding_box()["y"]
        page.screenshot(path=picture, full_page=True, clip={"x": 0, "y": 0, "width": 1200, "height": bottom})


if __name__ == "__main__":
    main()
