"""The library as its users get it: packed, and installed in an empty folder outside the checkout."""

import re
import shutil
import subprocess
from pathlib import Path

from tests.client.website import serving
from tests.harness.tools import ROOT, provided

LIBRARY = ROOT / "clients/js"
TSC = LIBRARY / "node_modules/.bin/tsc"
VITE = ROOT / "tests/client/node_modules/.bin/vite"
TIMEOUT_SECONDS = 300
README_URL = "ws://localhost:8080"
REACT_NATIVE = "0.89.1"
# Such a node makes credentials, and opens no port for TURN.
TURN = {
    "RELAY_SERVICES": "mailbox,turn",
    "RELAY_TURN_EXTERNAL": "true",
    "RELAY_TURN_PUBLIC_HOST": "127.0.0.1",
    "RELAY_TURN_SECRET": "the secret of the TURN server",
}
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


def test_the_packed_library_runs_its_first_example_in_node_and_built_by_vite(scene):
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


def test_the_packed_library_runs_in_bun_deno_vue_next_and_with_the_globals_of_react_native(scene):
    shutil.copytree(ROOT / "tests/client/platforms", scene.folder / "app")
    app = install(scene.folder)
    # Only two files are needed, and none of the package's dependencies.
    run(app, "npm", "pack", "--silent", f"react-native@{REACT_NATIVE}")
    run(app, "tar", "--extract", "--file", f"react-native-{REACT_NATIVE}.tgz", "package/Libraries/Blob")
    offline = ["env", "NEXT_TELEMETRY_DISABLED=1", "DENO_NO_UPDATE_CHECK=1", "DO_NOT_TRACK=1"]
    run(app, *offline, "node_modules/.bin/next", "build")

    scene.require_tokens()
    scene.settings |= TURN
    [node] = scene.start_nodes(1)
    bun = provided("tools/conda.sh", "bun", "1.3.11") / "bun"
    for command in (
        [bun, "plain.mjs"],
        ["node_modules/.bin/deno", "run", "--allow-net=127.0.0.1", "--allow-env", "plain.mjs"],
        ["node", "vue.mjs"],
        ["node", "next.mjs"],
        ["node", "react-native.mjs"],
    ):
        printed = run(app, *offline, *command, node.url, scene.token("alice"))
        assert "2 files, 1 TURN server\n" in printed, f"{command} printed {printed!r}"


def install(folder: Path) -> Path:
    # The library is built already, and other tests are reading its files.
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
