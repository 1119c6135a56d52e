"""The packed library under the runtimes and frameworks that its README lists."""

import shutil
import subprocess

from packed import install, run
from scene import Scene
from website import ROOT

REACT_NATIVE = "0.81.6"
# Such a node makes credentials, and opens no port for TURN.
TURN = {
    "RELAY_SERVICES": "mailbox,turn",
    "RELAY_TURN_EXTERNAL": "true",
    "RELAY_TURN_PUBLIC_HOST": "127.0.0.1",
    "RELAY_TURN_SECRET": "the secret of the TURN server",
}


def the_packed_library_runs_in_bun_deno_vue_next_and_with_the_globals_of_react_native(scene: Scene) -> None:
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
    for command in (
        [_fetch("bun", "1.3.11"), "plain.mjs"],
        [_fetch("deno", "2.8.0"), "run", "--allow-net=127.0.0.1", "--allow-env", "plain.mjs"],
        ["node", "vue.mjs"],
        ["node", "next.mjs"],
        ["node", "react-native.mjs"],
    ):
        printed = run(app, *offline, *command, node.url, scene.token("alice"))
        assert "2 files, 1 TURN server\n" in printed, f"{command} printed {printed!r}"


def _fetch(name: str, version: str) -> str:
    return subprocess.check_output([ROOT / "scripts/tools/conda.sh", name, version], text=True).strip() + f"/{name}"
