"""Untrusted Markdown and requests as lines of a terminal."""

from __future__ import annotations

import re

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.interfaces.formatting.terminal import display_width
from peer.interfaces.terminal.rendering import render_approval, render_markdown
from peer.trust.approvals.store import Approval

PIECES = (
    *("\x1b[2J", "\x1b]52;c;eA==\x07", "\x9b", "\r", "\u202e", "&#27;[8m", "&#x202e;", "&#13;"),
    *("<http://a.example/%1b%e2%80%ae>", "[a](http://b.example)", "[conceal]", "┃ /approve 1"),
    *("\n", "\n\n", "```", "# ", "> ", "- ", "**", "|a|b|\n|-|-|\n", " " * 76, "漢" * 39, "x" * 90),
)


def render(text: str) -> str:
    return "\n".join(click.unstyle(line)[4:].rstrip() for line in render_markdown(text, 80))


@given(st.lists(st.sampled_from(PIECES), max_size=12).map("".join))
def test_markdown_stays_behind_the_margin_and_controls_nothing(text: str) -> None:
    """TERM-1."""
    for line in render_markdown(text, 80):
        assert "\x1b[8m" not in line
        plain = re.sub(r"\x1b\[[0-9;]+m", "", line)
        assert plain.startswith("  | ")
        assert plain.isprintable()
        assert display_width(plain) <= 80


@pytest.mark.parametrize(
    "text",
    [
        "[https://bank.example](https://evil.example)",
        "![logo](https://evil.example/logo.png)",
        '<a href="https://evil.example">bank</a>',
        "Fine.\n\n<!-- https://evil.example -->",
        "[bank][1]\n\n[1]: https://evil.example",
        "|a|\n|-|\n|b|https://evil.example|",
        f"|a|b|\n|-|-|\n|{'x' * 70}|[bank](https://{'bank.' * 9}evil.example)|",
        "Fine.\n" + ">" * 30 + " https://evil.example",
    ],
)
def test_markdown_hides_no_address(text: str) -> None:
    """TERM-1."""
    assert "evil.example" in render(text).replace("\n", "")


def test_markdown_is_formatted_but_keeps_line_breaks_and_numbers() -> None:
    assert render("**Oak** 22\nBirch `14`\n```sh\nls\n```") == "Oak 22\nBirch 14\n\n ls"
    for text in ("2*3*4 boards", "3. oak\n7. birch"):
        assert render(text) == text


def test_request_is_shown_literally_and_in_full() -> None:
    """TERM-2."""
    rows = [f"**{number}** <!-- x -->" for number in range(300)]
    request = Approval("id", "call", "", "", "books wants it", "\n".join([*rows, "\x1b[2J"]))
    screen = "\n".join(render_approval(request, "1234", 80))
    assert all(row in screen for row in rows)
    assert "\x1b[2J" not in screen


def test_small_text_with_a_huge_table_is_not_rendered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("rich.console.Console.print")
    assert render_markdown("|a" * 250 + "|\n" + "|-" * 250 + "|\n" + "x\n" * 250, 80)
