"""MkDocs hooks that build the site from the Markdown as it is read in the repository.

The site has the repository's layout, with the root's pages beside `docs/`. No link is rewritten, so
a link that passes the strict build also works in the repository.
"""

from __future__ import annotations

import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[2]
INDEX = "docs/README.md"
_FIRST_LINK = re.compile(r"^[|-] \[([^]]+)\]\(([^)]+\.md)\)", re.MULTILINE)
_FILE_FENCE = re.compile(r"^```(\w+) (\S+)$", re.MULTILINE)
_REFERENCE_PAGES = ("SPEC.md", "CHANGELOG.md", "ARCHITECTURE.md")


def on_config(config: MkDocsConfig) -> None:
    """Derive the navigation from the sections of the documentation's index."""
    navigation: list[object] = [{"Get started": "README.md"}, {"Index": INDEX}]
    for section in (ROOT / INDEX).read_text(encoding="utf-8").split("\n## ")[1:]:
        pages = [
            {title: f"docs/{path}".removeprefix("docs/../")}
            for title, path in _FIRST_LINK.findall(section)
        ]
        if pages:
            navigation.append({section.partition("\n")[0]: pages})
    config["nav"] = navigation


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Move the files of `docs/` below that directory, and add the pages outside it."""
    theme_files = [file for file in files if file.src_dir != config.docs_dir]
    paths = [f"docs/{file.src_uri}" for file in files if file.src_dir == config.docs_dir]
    paths += ["LICENSE", "tests/simulation/README.md"]
    paths += sorted(page.name for page in ROOT.glob("*.md"))
    samples = sorted(ROOT.glob("sample_network/**/README.md"))
    paths += [page.relative_to(ROOT).as_posix() for page in samples]
    own_files = [File(path, str(ROOT), config.site_dir, use_directory_urls=False) for path in paths]
    return Files(theme_files + own_files)


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Give each example file its name as a title, and rank the guides first in a search."""
    if page.file.src_uri.startswith(_REFERENCE_PAGES):
        page.meta["search"] = {"boost": 0.3}
    return _FILE_FENCE.sub(r'```\1 title="\2"', markdown)
