"""Stem the words of search queries as the full-text index does.

A query is plain words, never a query language. The words of the knowledge index are defined in
`soma_protocol.words`.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from contextlib import closing
from functools import lru_cache

MAX_QUERY_WORDS = 32
MAX_QUERY_CHARS = 1_000
STEMMING_TOKENIZER = "porter unicode61 remove_diacritics 2"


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
