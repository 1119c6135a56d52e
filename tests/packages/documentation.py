"""The commands of docs/hosts.md."""

import re

from tests.harness.terminal import watched
from tests.harness.tools import ROOT


def example(heading: str, language: str, number: int = 0) -> str:
    """An example below a heading of the page, counted among those in its language; commands are as root types them."""
    section = (ROOT / "docs/hosts.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    text = re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)[number].replace("sudo ", "")
    return watched(text) if language == "sh" else text
