"""The terminal and the dashboard show a text literally if Markdown would change its content."""

from __future__ import annotations

import click
import pytest
from markupsafe import escape

from peer.interfaces.terminal import rendering
from peer.interfaces.web import markdown


@pytest.mark.parametrize(
    "text",
    [
        "20*30*40",
        "Open __init__.py",
        "src/*/tests/*/a",
        r"\\server\_share",
        "Write &amp; there",
        "3. oak\n3. birch",
    ],
)
def test_text_that_markdown_would_change_is_shown_literally(text: str) -> None:
    rows = map(click.unstyle, rendering.render_markdown(text, 80))
    assert all(row.endswith(line) for row, line in zip(rows, text.split("\n"), strict=True))
    assert escape(text) in markdown.render_markdown(text)


def test_ordinary_markdown_is_still_rendered() -> None:
    text = "**Oak:** *new*, `\\_ &amp;`\n\n1. a\n   1. b\n2. c\n   1. d"
    assert "<strong>" in markdown.render_markdown(text)
    assert "*" not in "".join(rendering.render_markdown(text, 80))
