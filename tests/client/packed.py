"""The library as its users get it: packed, and installed in an empty folder outside the checkout."""

import re
import subprocess
from pathlib import Path

from scene import Scene
from website import ROOT, serving

LIBRARY = ROOT / "clients/js"
TSC = LIBRARY / "node_modules/.bin/tsc"
VITE = ROOT / "tests/client/node_modules/.bin/vite"
TIMEOUT_SECONDS = 300
README_URL = "ws://localhost:8080"
PAGE = '<!doctype html><link rel="icon" href="data:,"><script type="module" src="example.mjs"></script>'
# If the declarations had decayed to `any`, the expected error would be missing.
MISUSE = """
import { connect, Identity } from "waystation-client";
import { mailboxOf } from "waystation-client/libp2p";
import { fileStore } from "waystation-client/node";

const client = connect({ urls: [], identity: Identity.generate(), store: fileStore("store") });
// @ts-expect-error A number is not a message.
await client.send(mailboxOf("id"), 42);
"""


def the_packed_library_runs_its_first_example_in_node_and_built_by_vite(scene: Scene) -> None:
    app = install(scene.folder)
    [node] = scene.start_nodes(1)
    example, shown = _first_example(app / "node_modules/waystation-client/README.md")
    (app / "example.mjs").write_text(example.replace(README_URL, node.url))

    printed = run(app, "node", "example.mjs")
    assert printed == shown, f"the example printed {printed!r}, and the README shows {shown!r}"

    (app / "example.mts").write_text(example)
    (app / "misuse.mts").write_text(MISUSE)
    run(app, TSC, "--noEmit", "--strict", "--skipDefaultLibCheck", "--module", "nodenext", "example.mts", "misuse.mts")

    (app / "index.html").write_text(PAGE)
    warnings = run(app, VITE, "build", "--logLevel", "warn")
    assert not warnings, warnings
    page = scene.open_tab()
    with serving(app / "dist") as site, page.expect_console_message(lambda line: line.text == shown.splitlines()[-1]):
        page.goto(site)


def install(folder: Path) -> Path:
    # The library is built already, and other checks are reading its files.
    run(LIBRARY, "npm", "pack", "--ignore-scripts", "--pack-destination", folder)
    [tarball] = folder.glob("*.tgz")
    app = folder / "app"
    app.mkdir(exist_ok=True)
    run(app, "npm", "install", "--prefix", app, "--prefer-offline", "--no-audit", "--no-fund", tarball)
    return app


def _first_example(readme: Path) -> tuple[str, str]:
    """The first block of JavaScript, and the output that is shown below it."""
    blocks = re.search(r"```js\n(.*?)```.*?```text\n(.*?)```", readme.read_text(encoding="utf-8"), re.DOTALL)
    assert blocks and README_URL in blocks[1], f"the README has no example that uses {README_URL} and shows its output"
    return blocks[1], blocks[2]


def run(folder: Path, *command: str | Path) -> str:
    done = subprocess.run(command, cwd=folder, check=False, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert done.returncode == 0, f"{command} ended with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout + done.stderr
