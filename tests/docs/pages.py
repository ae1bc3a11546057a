"""Parse the commands in documentation pages and match their documented output.

A page is README.md or a Markdown file under docs/. This markup is recognised:

    ```console             Commands after `$ `, each followed by its output. Run and compared.
    ```toml charter.toml   A file that the reader creates. Written under that name.
    ```sh                  Commands that are not run. Needs `<!-- not run: REASON -->` above it.
    <!-- $ command -->     A hidden setup command, usually a function from fixtures.sh.

Documented output need not match byte for byte. IDs, keys, times and measurements may differ, as
long as each documented ID always stands for the same actual ID. `…` matches the rest of a line, or
any number of lines if it is alone on its line. If a command has no documented output, its output is
not checked. A command may fail only if its documented output has a line that starts with `peer: `.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
NOT_RUN_COMMENT = re.compile(r"<!-- not run: .+ -->")
HIDDEN_COMMAND = re.compile(r"<!-- \$ (.+) -->")

# These values differ between runs. Each pattern is one group of `_TOKEN`, counted from 1.
_VOLATILE_PATTERNS = (
    r"(?:(?<=\": )|(?<=_ms=))-?\d+(?:\.\d+)?",  # numbers in JSON and logs
    r"\d{4}-\d\d-\d\d(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d+)?)?)?",  # timestamps
    r"(?<= )\d\d:\d\d(?= )",  # the times of events
    r"\d+ (?:s|min)(?= ago\b)"  # ages, whose unit depends on the speed of the machine
    r"|\d+(?:\.\d+)?(?= (?:s|ms|min|h|bytes|kB|MB|GB|KiB|MiB|GiB|%)\b)",  # measurements
    r"[a-z2-7]{5}-[a-z2-7]{4}-[a-z2-7]{4}-[a-z2-7]{5}-[a-z2-7]{4}-[a-z2-7]{4}",  # fingerprints
    r"(?<![\w-])(?:[\w-]{43}|[\w-]{54})(?![\w-])",  # keys and invitation codes
    r"\b(?:[a-z0-9]{64}|[a-z0-9]{26}|[a-z0-9]{16}|[a-z0-9]{8})\b",  # hashes and IDs
)
_FIRST_ID_GROUP = 4
_LAST_ID_GROUP = len(_VOLATILE_PATTERNS)
# Each key is a wildcard in documented output, and its value is the text that it matches.
_WILDCARDS = {
    r" +": r" +",
    r"(?<![^\n])…\n": r"(?:.*\n)*?",  # lines omitted at the start or in the middle
    r"\n…\Z": r"(?:\n.*)*",  # lines omitted at the end
    r"…": r".*",  # the rest of a line
}
_WILDCARD_BY_GROUP = dict(enumerate(_WILDCARDS.values(), _LAST_ID_GROUP + 1))
_TOKEN = re.compile(
    "|".join(f"({pattern})" for pattern in (*_VOLATILE_PATTERNS, *_WILDCARDS, r"(?s:.)"))
)


class Block(NamedTuple):
    """A fenced code block, or a hidden command in the form of a `console` block.

    Attributes:
        line_number: The line of the page on which the content starts, counted from 1.
        preceding_line: The line above the opening fence.
        info: The text after the opening fence, such as `console` or `toml charter.toml`.
        lines: The content.
    """

    line_number: int
    preceding_line: str
    info: str
    lines: list[str]


@dataclass
class Step:
    """A command to run or a file to create.

    Attributes:
        line_number: The line of the page on which the step starts, counted from 1.
        text: The command, or the content of the file.
        expected_lines: The documented output of the command.
        file_name: The name of the file, or an empty string for a command.
    """

    line_number: int
    text: str
    expected_lines: list[str]
    file_name: str = ""


def list_pages() -> list[Path]:
    """Return README.md and all pages under docs/."""
    return [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]


def parse_blocks(markdown: str) -> Iterator[Block]:
    """Yield the code blocks and hidden commands of a page, in order."""
    lines = markdown.split("\n")
    index = 0
    while index < len(lines):
        if hidden := HIDDEN_COMMAND.fullmatch(lines[index]):
            yield Block(index + 1, "", "console", [f"$ {hidden[1]}"])
        elif lines[index].startswith("```"):
            end = lines.index("```", index + 1)
            yield Block(index + 2, lines[index - 1], lines[index][3:], lines[index + 1 : end])
            index = end
        index += 1


def parse_steps(markdown: str) -> list[Step]:
    """Return the commands and files of a page, in order."""
    steps = []
    for block in parse_blocks(markdown):
        language, _, file_name = block.info.partition(" ")
        if file_name:
            steps.append(Step(block.line_number, "\n".join(block.lines) + "\n", [], file_name))
        if language != "console":
            continue
        for line_number, line in enumerate(block.lines, block.line_number):
            if line.startswith("$ "):
                steps.append(Step(line_number, line[2:], []))
            elif line.startswith("> ") and not steps[-1].expected_lines:
                steps[-1].text += "\n" + line[2:]
            else:
                steps[-1].expected_lines.append(line)
    return steps


def output_matches(expected: str, actual: str, id_map: dict[str, str]) -> bool:
    """Return whether documented output matches actual output.

    Args:
        expected: The output that the page shows.
        actual: The output of this run.
        id_map: The actual ID for each documented ID. Newly matched IDs are added to it.
    """
    patterns = []
    placeholders = []
    for token in _TOKEN.finditer(expected):
        group = token.lastindex or 0
        if group in _WILDCARD_BY_GROUP:
            patterns.append(_WILDCARD_BY_GROUP[group])
        elif group < _FIRST_ID_GROUP or _is_id(token):
            patterns.append(f"({_VOLATILE_PATTERNS[group - 1]})")
            placeholders.append(token[0])
        else:
            patterns.append(re.escape(token[0]))
    match = re.fullmatch("".join(patterns), actual)
    if match is None:
        return False
    # Build a list, so that the IDs after a conflict are still recorded.
    is_consistent = [
        record_id(placeholder, value, id_map)
        for placeholder, value in zip(placeholders, match.groups(), strict=True)
    ]
    return all(is_consistent)


def record_id(documented: str, actual: str, id_map: dict[str, str]) -> bool:
    """Map a documented ID and its 8-character short form to their values in this run.

    Args:
        documented: The value on the page. Times and measurements are ignored.
        actual: The value in this run.
        id_map: The mapping to update.

    Returns:
        False if the ID is already mapped to a different value.
    """
    if " " in documented or not re.search("[a-z]", documented):
        return True
    id_map.setdefault(documented[:8], actual[:8])
    return id_map.setdefault(documented, actual) == actual


def find_ids(text: str) -> list[str]:
    """Return the IDs, keys, fingerprints and hashes in a text, in order."""
    return [token[0] for token in _TOKEN.finditer(text) if _is_id(token)]


def replace_ids(text: str, replacements: dict[str, str]) -> str:
    """Replace each ID that is a key of `replacements` with its value."""
    return "".join(replacements.get(token[0], token[0]) for token in _TOKEN.finditer(text))


def refresh_output(expected_lines: list[str], actual: str) -> str:
    """Return the output that a page should show, keeping its `…` omissions.

    If the page omits anything, each documented line is replaced with the most similar actual line,
    and dropped if there is none. Review the result.
    """
    if "…" not in "".join(expected_lines):
        return actual
    remaining = actual.split("\n")
    refreshed = []
    for index, expected in enumerate(expected_lines):
        if expected == "…":
            refreshed.append(expected)
            continue
        matching = [line for line in remaining if output_matches(expected, line, {})]
        # A reworded line must not take the place of a later line that still matches.
        candidates = _take_until_match(remaining, expected_lines[index + 1 :])
        similar = matching or difflib.get_close_matches(expected, candidates, n=1, cutoff=0.4)
        if similar:
            refreshed.append(expected if matching else similar[0])
            remaining = remaining[remaining.index(similar[0]) + 1 :]
    return "\n".join(refreshed)


def _take_until_match(actual_lines: list[str], expected_lines: list[str]) -> list[str]:
    """Return the actual lines before the first that matches a non-blank documented line."""
    anchors = [line for line in expected_lines if line not in ("", "…")]
    for index, actual in enumerate(actual_lines):
        if any(output_matches(anchor, actual, {}) for anchor in anchors):
            return actual_lines[:index]
    return actual_lines


def _is_id(token: re.Match[str]) -> bool:
    """Return whether a token is an ID, key, fingerprint or hash rather than a word."""
    group = token.lastindex or 0
    return _FIRST_ID_GROUP <= group <= _LAST_ID_GROUP and token[0] not in _load_source_words()


@lru_cache
def _load_source_words() -> frozenset[str]:
    """Return the eight-letter words in the source, which could be mistaken for short IDs."""
    sources = (path.read_text(encoding="utf-8") for path in (ROOT / "peer").rglob("*.py"))
    return frozenset(word for source in sources for word in re.findall(r"\b[a-z]{8}\b", source))
