"""Count the passed tests in the summaries that common test runners print."""

from __future__ import annotations

import re

import click

_MAX_LINE_CHARS = 500
_SUMMARY = re.compile(
    r"""\b(\d{1,7})\ passed\b.*\ in\ \d      # pytest, Cargo
    | \bTests:?\ +(?:\d+\ \w+,\ )*(\d{1,7})\ passed  # Jest, Vitest
    | \b(\d{1,7})\ (?:passing\b|tests?\ passed|pass$)  # Mocha, AVA, Bun
    | [#\u2139]\ pass\ +(\d{1,7})$           # TAP, Node.js
    | ^Ran\ (\d{1,7})\ tests?\ in            # unittest
    | ^(\d{1,7})\ (?:examples?|tests?),\ 0\ failures$  # RSpec, ExUnit, Bats
    | Tests\ run:\ (\d{1,7}),.*Skipped:\ \d+$  # Maven
    """,
    re.VERBOSE,
)
# The totals of unittest and Maven include these.
_SKIPPED = re.compile(r"(?:^OK \(skipped=|Tests run: .*Skipped: (?=\d+$))(\d{1,7})")


def count_passed_tests(line: str) -> int:
    """Return what one line of output adds to the total. It is 0 for an unknown format."""
    text = click.unstyle(line[:_MAX_LINE_CHARS]).rstrip()
    summary, skipped = _SUMMARY.search(text), _SKIPPED.search(text)
    total = int(next(filter(None, summary.groups()))) if summary else 0
    return total - int(skipped[1]) if skipped else total
