"""Split search queries into words, and extract searchable text, for both full-text indexes.

A query is plain words, never a query language. The words of the knowledge index are defined in
`soma_protocol.words`.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing
from functools import lru_cache
from typing import Any

from soma_protocol.errors import UsageError

MAX_QUERY_WORDS = 32
MAX_QUERY_CHARS = 1_000
STEMMING_TOKENIZER = "porter unicode61 remove_diacritics 2"
_SNIPPET_CHARS = 160
_LEADING_CHARS = 40


def tokenize_query(text: str) -> list[str]:
    """Split a search query into words.

    Raises:
        UsageError: The query has no words or is too long.
    """
    words = [word for word in re.findall(r"\w+", text) if any(char.isalnum() for char in word)]
    if not words:
        raise UsageError("the search query has no words; use letters or digits")
    if len(words) > MAX_QUERY_WORDS or len(text) > MAX_QUERY_CHARS:
        raise UsageError(f"the search query is too long; use at most {MAX_QUERY_WORDS} words")
    return words


def stem_words(words: Iterable[str]) -> dict[str, str]:
    """Return the stem under which the knowledge index stores each word."""
    return dict(_compute_stems(tuple(dict.fromkeys(words))))


@lru_cache(maxsize=32)  # An open question is looked up again whenever an insight arrives.
def _compute_stems(distinct: tuple[str, ...]) -> dict[str, str]:
    """Stem words with a small index in memory, since SQLite exposes its stemmer in no other way."""
    stems = [""] * len(distinct)
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(
            "CREATE VIRTUAL TABLE word USING fts5(text, content = '', columnsize = 0,"
            f" tokenize = '{STEMMING_TOKENIZER}');"
            "CREATE VIRTUAL TABLE stem USING fts5vocab(word, instance)"
        )
        connection.executemany("INSERT INTO word (rowid, text) VALUES (?, ?)", enumerate(distinct))
        for position, stem in connection.execute("SELECT doc, term FROM stem"):
            stems[position] += stem
    return {word: stem or word for word, stem in zip(distinct, stems, strict=True)}


def make_snippet(text: str, words: list[str]) -> str:
    """Return a one-line excerpt of a text around the first literal match of any word."""
    line = " ".join(text.split())
    offsets = [line.casefold().find(word.casefold()) for word in words]
    start = max(min((offset for offset in offsets if offset >= 0), default=0) - _LEADING_CHARS, 0)
    excerpt = line[start : start + _SNIPPET_CHARS]
    return f"{'… ' if start else ''}{excerpt}{' …' if start + _SNIPPET_CHARS < len(line) else ''}"


def extract_body_text(body: Any) -> str:
    """Return the searchable text of an item's body: its text, reason, topics and evidence."""
    return " ".join(_iter_text_fields(body)) if isinstance(body, dict) else ""


def _iter_text_fields(body: dict[str, Any]) -> Iterator[str]:
    for field in ("text", "reason", "topics", "evidence"):
        value = body.get(field)
        if isinstance(value, str):
            yield value
        elif isinstance(value, list):
            yield from (element for element in value if isinstance(element, str))
