"""Makes a copy of the repository for each page, and installs what it needs. The tests that follow have no network.

usage: copies.py FOLDER [PAGE…]
"""

import subprocess
import sys
from pathlib import Path

from tests.examples.readme import sections
from tests.harness.terminal import watched
from tests.harness.tools import ROOT, installed, provided

GUIDES = ["README.md", "docs/shell.md", "docs/applications.md", "docs/deployment.md"]
EXAMPLES = "examples/README.md"
INSTALL = "Install the library"


def main(folder: str, *pages: str) -> None:
    provided("tools/binary.sh")
    installed("curl")
    installed("openssl")
    for page in pages or [*GUIDES, EXAMPLES]:
        if page not in [*GUIDES, EXAMPLES]:
            sys.exit(f"{page} is not typed; the pages are {', '.join(GUIDES)} and {EXAMPLES}")
        copy = Path(folder, page, "waystation")
        parts = ["Makefile", "clients", "examples", "proto", "scripts"]
        subprocess.run([ROOT / "scripts/tools/copy-tree.sh", copy, *parts], check=True)
        if page == EXAMPLES:
            installed("chromium")
            installed("firefox-esr")
            _type(page, "Install the libraries", copy / "examples")
            subprocess.run(["make", "-s", "examples/chat/node_modules/.package-lock.json"], cwd=copy, check=True)
        else:
            _type(page, INSTALL, copy)


def _type(page: str, heading: str, directory: Path) -> None:
    script = "".join(text for language, text in sections(ROOT / page).get(heading, []) if language == "sh")
    subprocess.run(["bash", "-c", watched(script)], cwd=directory, stdin=subprocess.DEVNULL, check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
