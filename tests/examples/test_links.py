"""Checks that the file and the heading of each relative link in the repository's Markdown exist.

Other files, such as source code, alerts and scripts, mention pages of the manual by their path. These are checked too.
"""

import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest

from tests.harness.tools import ROOT

MENTION = re.compile(r"\b(docs/[\w/-]+\.md)\b(?:#([\w-]+))?")


def prose(page: Path) -> str:
    return re.sub(r"^ *```.*?^ *```", "", page.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL)


def anchors(page: Path) -> set[str]:
    """The anchors that GitHub makes of the headings; it numbers repeats."""
    headings = re.findall(r"^#+ (.*)$", prose(page), re.MULTILINE)
    names = Counter(re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings)
    return {f"{name}-{number}" if number else name for name, times in names.items() for number in range(times)}


def broken_links(page: Path) -> Iterator[str]:
    for link in re.findall(r"\]\(([^)\s]+)", re.sub(r"`[^`\n]*`", "", prose(page))):
        url = urlsplit(link)
        if url.scheme:
            continue
        target = page.parent / unquote(url.path) if url.path else page
        if not target.exists() or (url.fragment and target.suffix == ".md" and url.fragment not in anchors(target)):
            yield f"{page.relative_to(ROOT)}: {link} leads nowhere"


def broken_mentions(file: Path) -> Iterator[str]:
    text = file.read_text(encoding="utf-8", errors="replace")
    for mention in MENTION.finditer(text):
        page, anchor = ROOT / mention[1], mention[2]
        if not page.exists() or (anchor and anchor not in anchors(page)):
            line = text.count("\n", 0, mention.start()) + 1
            yield f"{file.relative_to(ROOT)}:{line}: {mention[0]} leads nowhere"


@pytest.mark.links
def test_all_links_and_mentions_resolve():
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")
    files = [ROOT / name for name in names if (ROOT / name).is_file()]
    broken = [link for file in files for link in (broken_links if file.suffix == ".md" else broken_mentions)(file)]
    assert not broken, "\n".join(broken)
