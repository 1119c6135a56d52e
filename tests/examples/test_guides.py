"""Types each guide as its reader would, in a network of its own."""

import os

import pytest

from tests.examples.copies import GUIDES, INSTALL
from tests.examples.readme import running_shell
from tests.harness.tools import ROOT

ISOLATED = [ROOT / "scripts/tools/isolated.sh"]


@pytest.mark.parametrize("page", [pytest.param(page, marks=pytest.mark.page(name=page)) for page in GUIDES])
def test_the_commands_of_a_guide_print_what_is_shown(page, copies, binary, environment, tmp_path):
    copy = copies / page / "waystation"
    (copy / "target/debug").mkdir(parents=True)
    (copy / "target/debug/waystation").symlink_to(binary)
    own = environment | {"HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
    if page == "README.md":
        # This page has to find the binary itself.
        own["PATH"] = os.environ["PATH"]
    own["PATH"] += f":{copies / 'programs'}"

    with running_shell(ROOT / page, copy, tmp_path / "shell.log", own, prefix=ISOLATED) as shell:
        if page in ("README.md", "docs/shell.md"):
            # The reader has typed `make run` in another terminal.
            shell.type("target/debug/waystation &")
            shell.type("target/debug/waystation health --ready --wait 30 http://127.0.0.1:8080")
        if page == "README.md":
            shell.follow("Send a message")
            shell.expect("Hello, Bob")
            shell.follow("Run a cluster")
            shell.expect('  "serving": 1,')
            # The chart's suite renders the block for Helm. Nobody answers for the listed regions here.
            _, (_, region) = shell.untyped["Install it"]
            shell.type("kill $! && wait $! && openssl rand -hex 32 > federation-secret")
            shell.type(f"{region.strip()} &")
            shell.type("waystation health --ready --wait 60 http://127.0.0.1:8080 && waystation admin peers")
            shell.expect("https://us.relay.example:443 …")
        else:
            headings = [heading for heading in shell.untyped if not heading.startswith(INSTALL)]
            assert headings, "the page has no commands"
            for heading in headings:
                shell.follow(heading)
