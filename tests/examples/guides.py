"""Types a guide as its reader would: `make examples` and `make contributing`.

usage: guides.py PAGE DIRECTORY   the directory is a copy of the repository, which the commands may change

Run it in a network of its own, in which nobody else has the guide's ports.
"""

import os
import signal
import sys
from pathlib import Path

import loopback
from readme import ROOT, Shell, bare_environment, running_shell
from report import Report
from until import until

# This section needs the network, so scripts/examples.sh has typed it already.
INSTALL = "Install the library"
# Long enough to compile the dependencies too.
COMPILE_SECONDS = 1800
LOG_LINES = 80


def _whole_page(shell: Shell) -> None:
    headings = [heading for heading in shell.untyped if heading != INSTALL]
    assert headings, "the page has no commands"
    for heading in headings:
        shell.follow(heading)


def _start_node(shell: Shell) -> None:
    # The reader has typed `make run` in another terminal.
    shell.type("waystation &")
    until("the node is ready", lambda: loopback.get("127.0.0.1:8080", "/ready"))


def _send_a_message(shell: Shell) -> None:
    _start_node(shell)
    shell.follow("Send a message")
    shell.expect("Hello, Bob")


def _whole_page_beside_node(shell: Shell) -> None:
    _start_node(shell)
    _whole_page(shell)


def _first_change(shell: Shell) -> None:
    shell.follow("Your first change")
    # The last step has undone everything.
    shell.type('git diff --stat --exit-code; test -z "$(git ls-files --others --exclude-standard)"')


def main() -> int:
    page, copy = sys.argv[1], Path(sys.argv[2])
    # By default the signal would end this process and leave those that it has started.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    if page == "CONTRIBUTING.md":
        # Cargo would compile the dependencies again in another environment.
        session = running_shell(ROOT / page, copy, os.environ, COMPILE_SECONDS)
        follow = _first_change
    else:
        session = running_shell(ROOT / page, copy, bare_environment(copy.parent))
        follow = {"README.md": _send_a_message, "docs/shell.md": _whole_page_beside_node}.get(page, _whole_page)
    report = Report()
    with session as shell, report.check(f"the commands of {page} print what is shown"):
        follow(shell)
    if report.failed:
        print("--- shell", *shell.all_output().splitlines()[-LOG_LINES:], sep="\n")
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main())
