"""Find the `@path` references with which one instruction file includes another."""

from __future__ import annotations

import re

MAX_REFERENCE_DEPTH = 5  # As in Claude Code.
_REFERENCE = re.compile(r"(?<!\S)[*_]{0,2}@((?:\\ |[^\s#])+)")
_FILE_NAME = re.compile(r"^(~|\.\.?)/|\.(md|mdc|mdx|markdown|txt|rst|json|toml|ya?ml)$")


def list_candidates(text: str) -> list[str]:
    """Return all words after `@`, without the cost of parsing Markdown."""
    return [word.replace("\\ ", " ").rstrip(".,;:!?)*") for word in _REFERENCE.findall(text)]


def list_references(text: str) -> list[str]:
    """Return the words after `@` in Markdown, except those in code and comments."""
    if "@" not in text:
        return []
    from markdown_it import MarkdownIt  # noqa: PLC0415 - it is slow to load and rarely needed

    blocks = MarkdownIt().disable(["emphasis", "escape", "html_block"]).parse(text)
    spans = (span for block in blocks for span in block.children or () if span.type == "text")
    return list(dict.fromkeys(word for span in spans for word in list_candidates(span.content)))


def is_file_name(word: str) -> bool:
    """Return whether a word after `@` names a file, rather than a user, decorator or package."""
    return bool(_FILE_NAME.search(word))
