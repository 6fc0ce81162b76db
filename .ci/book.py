"""Builds the manual with mdBook in book/, and checks the links of the site. Start it with `make book`.

The pages are written to be read in the repository, so mdBook gets a copy: with a table of contents from
docs/README.md, and with the other files of the repository that the pages link to.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from html import unescape
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
SITE = ROOT / "book"
LINK_TARGET = re.compile(r"(?<=\]\()[^)#:\s]+(?=[)#])")


def title(page: Path) -> str:
    return page.read_text().partition("\n")[0].removeprefix("# ")


def subpages(page: Path) -> list[Path]:
    """`NAME/README.md` and `NAME.md` are the index of the folder NAME."""
    folder = page.parent if page.name == "README.md" else page.with_suffix("")
    return sorted(it for it in folder.glob("*.md") if it != page)


def summary() -> str:
    """Returns SUMMARY.md, with the sections and links of the index in their order."""
    lines = ["[Holdfast manual](README.md)"]
    listed = {DOCS / "README.md"}
    for heading, text in re.findall(r"^## (.*)\n([^#]*)", (DOCS / "README.md").read_text(), re.MULTILINE):
        lines += ["", f"# {heading}", ""]
        for name, target in re.findall(r"\[([^]]+)\]\(([^)]+)\)", text):
            page = DOCS / target
            lines.append(f"- [{name}]({target})")
            lines += [f"  - [{title(it)}]({it.relative_to(DOCS)})" for it in subpages(page)]
            listed.update([page, *subpages(page)])
    if unlisted := sorted(set(DOCS.rglob("*.md")) - listed):
        sys.exit(f"add these pages to docs/README.md: {' '.join(str(it.relative_to(DOCS)) for it in unlisted)}")
    return "\n".join(lines) + "\n"


def copy_page(page: Path, sources: Path) -> None:
    def link(found: re.Match[str]) -> str:
        target = (page.parent / found[0]).resolve()
        if not target.is_file():
            return found[0]
        if target.is_relative_to(DOCS):
            # mdBook renders README.md as index.html, but does not change the links to it.
            return found[0].replace("README.md", "index.md")
        # Browsers show a text file, and download the others.
        copy = Path("files", f"{str(target.relative_to(ROOT)).removesuffix('.md')}.txt")
        (sources / copy).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(target, sources / copy)
        return os.path.relpath(DOCS / copy, page.parent)

    (sources / page.relative_to(DOCS)).write_text(LINK_TARGET.sub(link, page.read_text()))


@cache
def anchors(page: Path) -> set[str]:
    return set(re.findall(r' id="([^"]+)"', page.read_text()))


def broken_links(page: Path) -> list[str]:
    broken = []
    for link in re.findall(r'<(?:a|img) [^>]*?(?:href|src)="([^":]+)"', page.read_text()):
        path, _, anchor = unquote(unescape(link)).partition("#")
        target = (page.parent / path).resolve() if path else page
        if not target.is_file() or (anchor and anchor not in anchors(target)):
            broken.append(f"{page.relative_to(ROOT)}: broken link {link}")
    return broken


def main() -> None:
    if not shutil.which("mdbook"):
        sys.exit("mdbook is missing; install it with `cargo install --locked mdbook`")
    with tempfile.TemporaryDirectory() as scratch:
        shutil.copy(ROOT / "book.toml", scratch)
        sources = shutil.copytree(DOCS, Path(scratch, "docs"))
        (sources / "SUMMARY.md").write_text(summary())
        for page in DOCS.rglob("*.md"):
            copy_page(page, sources)
        command = ["mdbook", "build", scratch, "--dest-dir", str(SITE)]
        built = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=False)
    # mdBook only warns about text that it takes for HTML, and then leaves it out.
    if built.returncode != 0 or re.search("unclosed HTML|unexpected HTML|ERROR", built.stderr):
        sys.exit(built.stderr)
    if broken := [link for page in sorted(SITE.rglob("*.html")) for link in broken_links(page)]:
        sys.exit("\n".join(broken))
    print(f"wrote {SITE}/index.html")


if __name__ == "__main__":
    main()
