"""Runs commands as an operator does: in a shell, in a folder with the chart, and as the chart's README prints them."""

import asyncio
import json
import re

from tests.harness.terminal import watched
from tests.harness.tools import ROOT

README = ROOT / "helm/waystation/README.md"
COMMAND_SECONDS = 600


async def attempt(script):
    """Returns the exit code of a script, and all that it has printed."""
    process = await asyncio.create_subprocess_exec(
        "timeout", str(COMMAND_SECONDS), "bash", "-c", watched(script),
        stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT)
    output, _ = await process.communicate()
    return process.returncode, output.decode(errors="replace")


async def run(script):
    """Runs a script, which must succeed, and returns its output."""
    code, output = await attempt(script)
    assert code == 0, f"exit code {code} of\n{script}\n{output}"
    return output


async def refused(script):
    """Runs a script, which must fail, and returns its output."""
    code, output = await attempt(script)
    assert code != 0, f"this should have failed:\n{script}\n{output}"
    return output


def printed(heading, number=0, language="sh"):
    """A block of commands or values below a heading of the README."""
    _, section = re.split(rf"^#+ {re.escape(heading)}\n", README.read_text(), maxsplit=1, flags=re.MULTILINE)
    return re.findall(rf"^```{language}\n(.*?)^```", section, flags=re.MULTILINE | re.DOTALL)[number]


async def get(what, namespace="default"):
    """An object of Kubernetes, or a list of them."""
    return json.loads(await run(f"kubectl get {what} --namespace {namespace} --output json"))
