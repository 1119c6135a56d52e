"""Types "Your first change" in the copy of the repository, and the network, that scripts/contributing.sh has made."""

import os
from pathlib import Path

from tests.examples.readme import running_shell
from tests.harness.tools import ROOT

# This is long enough to compile the dependencies too.
COMPILE_SECONDS = 1800


def test_the_commands_print_what_is_shown_and_the_last_step_undoes_everything(tmp_path):
    copy = os.environ.get("CONTRIBUTING_COPY")
    assert copy, "this test needs the copy and the network that `make contributing` makes"
    log = tmp_path / "shell.log"
    # Cargo would compile the dependencies again in another environment.
    with running_shell(ROOT / "CONTRIBUTING.md", Path(copy), log, os.environ, COMPILE_SECONDS) as shell:
        shell.follow("Your first change")
        shell.type('git diff --stat --exit-code; test -z "$(git ls-files --others --exclude-standard)"')
