"""Lets each command in the shell blocks of each page fail in turn. No change may follow."""

import os
import re
import shutil
import subprocess
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.tools import ROOT

PAGES = subprocess.check_output(["git", "ls-files", "*.md"], cwd=ROOT, text=True).splitlines()
BLOCK = re.compile(r"^ *```(?:sh|bash|shell)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
# These only read, build or test. Every other command counts as a change.
HARMLESS = re.compile(
    r"(grep|tail|tr|base64|sha256sum|sed(?! -i)|openssl (dgst|base64)|kubectl (get|wait|rollout status)"
    r"|waystation (health|bench|admin (status|members|blocks))"
    r"|(sudo )?make|\.ci/run|scripts/test\.sh|scripts/python\.sh -m (pytest|tests)|cargo (check|test))\b"
)
# These may not even follow in a later block below the same heading.
DESTROYS = re.compile(r"\b(rm -f?r|delete (pvc|persistentvolumeclaim|namespace)|volume rm|destroy)")
KEY_OR_BACKUP = re.compile(r"(key|secret|token|\.(pem|env|ini|tar|dump))$")
# A stand-in reads its input first, so that the calls of a pipeline are noted in order.
STAND_IN = r"""
command_not_found_handle() {
  local call="${*//$'\n'/ }"
  mapfile; echo "$call" >>/calls
  [[ ($call != "$FAILING" || -e /retried) && ($1 != grep || $MAPFILE) ]] && echo 1
}
sleep() { : >/retried; }
"""


def paste(root: Path, text: str, failing: str = "") -> list[str]:
    """The calls of an interactive Bash that is confined to `root`, where there is no other program."""
    (root / "calls").write_text("")
    (root / "retried").unlink(missing_ok=True)
    # Bash would not look these up. `1` is the output of a stand-in, from which a block may build a path.
    names = {"cd", "kill", "wait", "source", ".", "1/debug/waystation", *re.findall(r"[\w.]+/[\w./-]+", text)}
    script = STAND_IN + "".join(f'{name}() {{ command_not_found_handle {name} "$@"; }}\n' for name in names)
    text = re.sub(r"\b(echo|printf|sed|grep|base64) (?=[^|&\n]* >[^&])", r"redirected \1 ", text)
    script += re.sub(r" &(?=\s)", " BACKGROUND & builtin wait $!;", text)
    variables = dict.fromkeys(re.findall(r"\$\{(\w+):\?", text), "1") | {"FAILING": failing, "HISTFILE": ""}
    jail = ["unshare", "--net", "--pid", "--kill-child", f"--root={root}", "--wd=/root"]
    jail += ["--map-root-user"] if os.getuid() else []
    subprocess.run([*jail, "/bash", "-ic", script], env=variables, input=b"", capture_output=True, timeout=60,
                   start_new_session=True, check=False)
    return (root / "calls").read_text().splitlines()


def faults(root: Path, block: str, later: str) -> Iterator[str]:
    def fresh(text: str, failing: str = "") -> list[str]:
        shutil.rmtree(root / "root", ignore_errors=True)
        (root / "root/1").mkdir(parents=True)
        for name in re.findall(r" < ?([\w.-]+)", block):
            (root / "root" / name).write_text("input")
        return paste(root, text, failing)

    block += "[[ $- == *e* ]] || PROMPT\n"
    calls = fresh(block)
    if "PROMPT" not in calls:
        yield "the block has a syntax error, leaves `set -e` on, or closes the terminal"
    if kept := [file for file in (root / "root").iterdir() if KEY_OR_BACKUP.search(file.name)]:
        for file in kept:
            file.write_text("old")
        if "mktemp -d" not in paste(root, block):
            yield from (f"{file.name} is overwritten" for file in kept if not file.read_text().startswith("old"))
    for failing in dict.fromkeys(call for call in calls if not call.endswith(("BACKGROUND", "PROMPT"))):
        made = fresh(block + later, failing)
        if "PROMPT" not in made:
            yield f"the terminal closes if `{failing}` fails"
        elif not (root / "retried").exists():
            prompt = made.index("PROMPT")
            changes = [call for call in made[made.index(failing) + 1 : prompt] if not HARMLESS.match(call)]
            if changes := changes + [call for call in made[prompt:] if DESTROYS.search(call)]:
                yield f"`{changes[0]}` runs after `{failing}` has failed"


@pytest.fixture(scope="module")
def root(module_path):
    libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", shutil.copy("/bin/bash", module_path)], text=True))
    subprocess.run(["cp", "--parents", "/dev/null", *libraries, module_path], check=True)
    assert list(faults(module_path, "a\nb\n", "")) == ["`b` runs after `a` has failed"], "unshare does not work"
    return module_path


@pytest.mark.parametrize("page", [pytest.param(page, marks=pytest.mark.page(name=page)) for page in PAGES])
def test_the_commands_of_a_page_stop_at_a_failure(root, page):
    text, found = (ROOT / page).read_text(encoding="utf-8"), []
    for block in BLOCK.finditer(text):
        later = "".join(map(textwrap.dedent, BLOCK.findall(text[block.end() :].split("\n##")[0])))
        line = text.count("\n", 0, block.start()) + 1
        found += [f"{page}:{line}: {fault}" for fault in faults(root, textwrap.dedent(block[1]), later)]
    assert not found, "\n".join(found)
