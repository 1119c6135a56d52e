"""Copies the pages in docs/SUMMARY.md, and their pictures, into the source folder of mdBook.

The pages keep their places in the tree. Links to files that are not part of the site go to the repository.

usage: pages.py FOLDER FILES_URL   the folder already has the library's reference, in reference/
"""

import re
import shutil
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parents[2]
SUMMARY = ROOT / "docs/SUMMARY.md"
PICTURES = {".png", ".svg", ".webp"}
LINK = re.compile(r'(?<=\]\()[^)\s]+|(?<=<img src=")[^"]+')
# Code is matched first, so that nothing in it is taken for a link.
CODE_OR_LINK = re.compile(rf"(?P<code>^ *```.*?^ *```|`[^`]*`)|{LINK.pattern}", re.MULTILINE | re.DOTALL)


def resolve(page: Path, link: str) -> Path:
    """The file that a link refers to, relative to the repository."""
    target = (ROOT / page.parent / unquote(urlsplit(link).path)).resolve()
    if not target.exists():
        sys.exit(f"book: {page}: {link} leads nowhere")
    return target.relative_to(ROOT)


def copy_page(page: Path, pages: set[Path], folder: Path, files_url: str) -> None:
    def for_site(match: re.Match[str]) -> str:
        link = match[0]
        if match["code"] or link.startswith("#") or urlsplit(link).scheme:
            return link
        target = resolve(page, link)
        if target in pages:
            # mdBook renames these pages, but not the links to them.
            return link.replace("README.md", "index.md")
        if target.suffix in PICTURES:
            (folder / target.parent).mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / target, folder / target)
            return link
        return f"{files_url}/{target}#{urlsplit(link).fragment}".removesuffix("#")

    (folder / page.parent).mkdir(parents=True, exist_ok=True)
    (folder / page).write_text(CODE_OR_LINK.sub(for_site, (ROOT / page).read_text("utf-8")), "utf-8")


def reference_entries(folder: Path) -> str:
    """The lines of the table of contents for TypeDoc's pages: each module, and its items below it."""
    lines = ["- [Reference](reference/index.md)"]
    for module in sorted(folder.glob("reference/*/**/index.md"), key=lambda page: len(page.parts)):
        lines.append(f"    - [{module.parent.relative_to(folder / 'reference')}]({module.relative_to(folder)})")
        items = sorted(item for item in module.parent.glob("*/*.md") if item.stem != "index")
        lines += (f"      - [{item.stem}]({item.relative_to(folder)})" for item in items)
    return "\n".join(lines)


def main() -> None:
    folder, files_url = Path(sys.argv[1]), sys.argv[2]
    summary = LINK.sub(lambda link: str(resolve(SUMMARY, link[0])), SUMMARY.read_text("utf-8"))
    pages = {Path(link) for link in LINK.findall(summary)}
    for page in SUMMARY.parent.rglob("*.md"):
        if page != SUMMARY and page.relative_to(ROOT) not in pages:
            sys.exit(f"book: add {page.relative_to(ROOT)} to docs/SUMMARY.md")
    for page in pages:
        copy_page(page, pages, folder, files_url)
    (folder / "SUMMARY.md").write_text(summary.replace("<!-- reference -->", reference_entries(folder)), "utf-8")


if __name__ == "__main__":
    main()
