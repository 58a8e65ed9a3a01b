"""Builds the manual in target/manual with mdBook, and fails on broken links within the site.

Pages link to files outside docs/, but mdBook reads one directory and publishes everything in it.
It therefore gets a copy of the repository with only the pages and the files that they link to.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

DOCS = Path(__file__).resolve().parent
REPOSITORY = DOCS.parent
SITE = REPOSITORY / "target/manual"

# The target of a Markdown link, without its fragment.
LINK = re.compile(r"(?<=\]\()[^)#\s]+")


class Page(HTMLParser):
    """The anchors and links of an HTML file."""

    def __init__(self, path):
        super().__init__()
        self.anchors, self.links = set(), []
        self.feed(path.read_text("utf-8"))

    def handle_starttag(self, tag, attributes):
        for name, value in attributes:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src") and tag != "base":
                self.links.append(value)


def main():
    with tempfile.TemporaryDirectory() as book:
        shutil.copy(DOCS / "book.toml", book)
        copy_sources(Path(book, "src"))
        subprocess.run(["mdbook", "build", book, "--dest-dir", SITE], check=True)
    if broken := list(broken_links(SITE.resolve())):
        sys.exit("\n".join(broken))
    print(f"the manual is in {SITE / 'index.html'}")


def copy_sources(destination):
    summary = (DOCS / "SUMMARY.md").read_text("utf-8")
    pages = [DOCS / link for link in LINK.findall(summary)]
    linked = [page.parent / link for page in pages for link in LINK.findall(page.read_text("utf-8"))]
    for path in {from_root(path) for path in pages + linked if path.is_file()}:
        (destination / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(REPOSITORY / path, destination / path)
    summary = LINK.sub(lambda link: str(from_root(DOCS / link[0])), summary)
    (destination / "SUMMARY.md").write_text(summary, "utf-8")


def from_root(path):
    return path.resolve().relative_to(REPOSITORY)


def broken_links(site):
    pages = {path: Page(path) for path in sorted(site.rglob("*.html"))}
    for path, page in pages.items():
        for link in page.links:
            url = urlsplit(link)
            if url.scheme or url.netloc:
                continue
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            if not target.is_file():
                yield f"{path.relative_to(site)}: no such file: {link}"
            elif url.fragment and target in pages and unquote(url.fragment) not in pages[target].anchors:
                yield f"{path.relative_to(site)}: no such section: {link}"


if __name__ == "__main__":
    main()
