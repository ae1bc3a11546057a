"""The pages that people read, and what a reader types there.

A page is README.md or one below docs/. Its blocks are marked by their first line:

    ```console             commands behind `$ `, each followed by what it prints: run and compared
    ```toml charter.toml   a file that the reader makes, under that name
    ```sh                  commands that no test can run; a comment before the block says why
    <!-- $ command -->     what brings about the trouble that a page is about; no reader sees it

What a page shows need not be the very bytes of a run. Ids, keys, times and measured values may be
others, as long as one id stays one id. `…` stands for the rest of a line, alone for any lines. A
command without output below it may print what it likes.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
NOT_RUN = re.compile(r"<!-- not run: .+ -->")
# What differs from run to run, by its form; the last one is told from words by `_words`.
_VOLATILE = (
    r"(?:(?<=\": )|(?<=_ms=))-?\d+(?:\.\d+)?",  # numbers in JSON and logs
    r"\d{4}-\d\d-\d\d(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d+)?)?)?",  # times
    r"\d+ (?:s|min)(?= ago\b)"  # how long the reader took to get there
    r"|\d+(?:\.\d+)?(?= (?:s|ms|min|h|bytes|kB|MB|GB|KiB|MiB|GiB|%)\b)",  # measured values
    r"[a-z2-7]{5}-[a-z2-7]{4}-[a-z2-7]{4}-[a-z2-7]{5}-[a-z2-7]{4}-[a-z2-7]{4}",  # fingerprints
    r"(?<![\w-])(?:[\w-]{43}|[\w-]{50})(?![\w-])",  # keys, and the codes of invitations
    r"\b(?:[a-z0-9]{64}|[a-z0-9]{26}|[a-z0-9]{16}|[a-z0-9]{8})\b",  # hashes and ids
)
# Then spaces, lines that are left out in between and at the end, the rest of a line, anything else.
_OTHERS = (r" +", r"(?<![^\n])…\n", r"\n…\Z", r"…", r"(?s:.)")
_TOKEN = re.compile("|".join(f"({form})" for form in _VOLATILE + _OTHERS))
_IDS = len(_VOLATILE)
_MATCHED_BY = {_IDS + 1: " +", _IDS + 2: r"(?:.*\n)*?", _IDS + 3: r"(?:\n.*)*", _IDS + 4: ".*"}


@dataclass
class Step:
    """Something that a reader does: a command with the lines that it shows, or a file."""

    line: int  # of the page, from 1
    command: str
    shown: list[str]
    makes: str = ""


def pages() -> list[Path]:
    """Every page, as a reader finds them."""
    return [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]


def blocks(text: str) -> Iterator[tuple[int, str, str, list[str]]]:
    """Line number of its first line, what stands before it, its marking, its lines."""
    lines = text.split("\n")
    at = 0
    while at < len(lines):
        if hidden := re.fullmatch(r"<!-- (\$ .+) -->", lines[at]):
            yield at + 1, "", "console", [hidden[1]]
        elif lines[at].startswith("```"):
            end = lines.index("```", at + 1)
            yield at + 2, lines[at - 1], lines[at][3:], lines[at + 1 : end]
            at = end
        at += 1


def steps(text: str) -> list[Step]:
    """What a reader of this text does, in order."""
    found = []
    for start, _, marking, lines in blocks(text):
        kind, _, name = marking.partition(" ")
        if name:
            found.append(Step(start, "\n".join(lines) + "\n", [], makes=name))
        if kind != "console":
            continue
        for at, line in enumerate(lines, start):
            if line.startswith("$ "):
                found.append(Step(at, line[2:], []))
            elif line.startswith("> ") and not found[-1].shown:
                found[-1].command += "\n" + line[2:]
            else:
                found[-1].shown.append(line)
    return found


def same(shown: str, printed: str, known: dict[str, str]) -> bool:
    """Whether a page may show this of what was printed; notes in `known` what its ids are there."""
    parts = []
    names = []
    for token in _TOKEN.finditer(shown):
        kind = token.lastindex or 0
        word = token[0]
        if kind in _MATCHED_BY:
            parts.append(_MATCHED_BY[kind])
        elif kind < _IDS or (kind == _IDS and word not in _words()):
            parts.append(f"({_VOLATILE[kind - 1]})")
            names.append(word)
        else:
            parts.append(re.escape(word))
    match = re.fullmatch("".join(parts), printed)
    if match is None:
        return False
    fits = [learn(name, real, known) for name, real in zip(names, match.groups(), strict=True)]
    return all(fits)


def learn(name: str, real: str, known: dict[str, str]) -> bool:
    """Note that what a page calls `name` is `real` in this run; False if it was something else."""
    if " " in name or not re.search("[a-z]", name):
        return True  # a time or a measured value
    known.setdefault(name[:8], real[:8])
    return known.setdefault(name, real) == real


def ids(text: str) -> list[str]:
    """The ids, keys and hashes in a text, in order."""
    return [
        token[0]
        for token in _TOKEN.finditer(text)
        if 3 < (token.lastindex or 0) <= _IDS and token[0] not in _words()
    ]


def renamed(text: str, names: dict[str, str]) -> str:
    """The text with these ids for those."""
    return "".join(names.get(token[0], token[0]) for token in _TOKEN.finditer(text))


def refreshed(shown: list[str], printed: str) -> str:
    """What a page should show: what is printed, but for what it leaves out with `…`."""
    if "…" not in "".join(shown):
        return printed
    lines = printed.split("\n")
    kept = []
    for line in shown:
        fitting = [one for one in lines if line != "…" and same(line, one, {})]
        near = fitting or difflib.get_close_matches(line, lines, 1, 0.4)
        if near and line != "…":
            lines = lines[lines.index(near[0]) + 1 :]
        if near or line == "…":
            kept.append(line if line == "…" or fitting else near[0])
    return "\n".join(kept)


@lru_cache
def _words() -> frozenset[str]:
    """The program's words that are as long as an id."""
    texts = (file.read_text(encoding="utf-8") for file in (ROOT / "peer").rglob("*.py"))
    return frozenset(word for text in texts for word in re.findall(r"\b[a-z]{8}\b", text))
