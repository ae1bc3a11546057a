"""A corpus of real text that needs no download: the docstrings of the standard library."""

from __future__ import annotations

import ast
import random
import re
import sysconfig
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path

_DOCUMENTED = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


@lru_cache(maxsize=1)
def load_docstrings() -> tuple[str, ...]:
    """Return the distinct docstrings of functions and classes, ordered by file name."""
    return tuple(dict.fromkeys(_iter_docstrings()))


@lru_cache(maxsize=1)
def load_sentences() -> tuple[str, ...]:
    """Return the distinct sentences of 5 to 60 words."""
    parts = (
        part for text in load_docstrings() for part in re.split(r"(?<=[.!?])\s+|\n\s*\n", text)
    )
    lines = (" ".join(part.split()) for part in parts)
    return tuple(dict.fromkeys(line for line in lines if 5 <= len(line.split()) <= 60))


def make_queries(count: int, seed: int) -> list[str]:
    """Return `count` random sentence fragments of 5 to 12 words."""
    rng = random.Random(seed)
    queries = []
    for _ in range(count):
        words = rng.choice(load_sentences()).split()
        size = rng.randrange(5, 13)
        start = rng.randrange(max(1, len(words) - size + 1))
        queries.append(" ".join(words[start : start + size]))
    return queries


def _iter_docstrings() -> Iterator[str]:
    library = Path(sysconfig.get_path("stdlib"))
    for file in sorted(library.rglob("*.py")):
        if {"site-packages", "test", "idlelib", "lib2to3"} & set(file.relative_to(library).parts):
            continue
        try:
            tree = ast.parse(file.read_text(encoding="utf-8"))
        except SyntaxError, UnicodeDecodeError:  # Some files are deliberately invalid.
            continue
        for node in ast.walk(tree):
            if isinstance(node, _DOCUMENTED) and (text := ast.get_docstring(node)):
                yield text
