"""A web server on loopback, where browsers give pages all that they give to those with TLS."""

import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.harness.tools import ROOT

SOURCES = ROOT / "tests/client"
ROLLDOWN = SOURCES / "node_modules/.bin/rolldown"
# This page below `ROOT` has the built library in the global `library`.
LIBRARY_PAGE = "/tests/client/page.html"


class _QuietHandler(SimpleHTTPRequestHandler):
    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Only errors are printed."""


@contextmanager
def serving(folder: Path) -> Iterator[str]:
    """Serves the folder until the `with` block ends, and yields its URL."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(_QuietHandler, directory=str(folder))) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def bundle(script: str, folder: Path, module_format: str = "esm") -> Path:
    """Writes a script of `SOURCES`, with all that it imports, into one file in the folder."""
    options = ["--format", module_format, "--external", "ws", "--no-codeSplitting", "--file", str(folder / script)]
    subprocess.run([ROLLDOWN, script, *options], cwd=SOURCES, check=True, stdout=subprocess.PIPE)
    return folder / script
