"""Checks that the file and the anchor of each relative link in the finished site exist.

usage: check.py FOLDER
"""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors = {""}
        self.links: set[str] = set()
        self.feed(file.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base" and not urlsplit(value).scheme:
                self.links.add(value)


def main() -> None:
    site = Path(sys.argv[1]).resolve()
    pages = {file: Page(file) for file in site.rglob("*.html")}
    broken = []
    for file, page in pages.items():
        for link in page.links:
            url = urlsplit(link)
            target = (file.parent / unquote(url.path)).resolve() if url.path else file
            if not target.is_file() or (target in pages and unquote(url.fragment) not in pages[target].anchors):
                broken.append(f"book: {file.relative_to(site)}: {link} leads nowhere")
    if broken:
        sys.exit("\n".join(sorted(broken)))


if __name__ == "__main__":
    main()
