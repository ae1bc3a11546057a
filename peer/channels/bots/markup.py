"""Turn Markdown into text with styles, and divide such a text into messages.

No style hides anything: a link is followed by its address, and HTML stays as it was written. A
table becomes a list of rows, since a phone is too narrow for columns.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from html import unescape
from typing import TYPE_CHECKING, Literal, NamedTuple
from urllib.parse import unquote

from peer.home.text import may_have_huge_table

if TYPE_CHECKING:
    from markdown_it.tree import SyntaxTreeNode

Style = Literal["bold", "italic", "strikethrough", "code", "pre"]
_STYLES: dict[str, Style] = {
    "heading": "bold",
    "strong": "bold",
    "em": "italic",
    "s": "strikethrough",
    "code_inline": "code",
    "code_block": "pre",
    "fence": "pre",
}
_MAX_NESTING = 20
_MAX_TABLE_GROWTH = 5  # The factor by which repeated titles may lengthen a table.


class Span(NamedTuple):
    """The style of the characters from `start` up to `end`."""

    start: int
    end: int
    style: Style


class StyledText(NamedTuple):
    """A text as the user sees it, with its spans, which are in order and do not overlap."""

    text: str
    spans: tuple[Span, ...] = ()

    def add_line(self, line: StyledText) -> StyledText:
        """Return this text with another one below it."""
        return join_texts([self, line], "\n")

    def cut(self, start: int, end: int) -> StyledText:
        """Return the characters from `start` up to `end`."""
        spans = tuple(
            Span(max(span.start, start) - start, min(span.end, end) - start, span.style)
            for span in self.spans
            if span.start < end and span.end > start
        )
        return StyledText(self.text[start:end], spans)

    def divide(
        self, measure: Callable[[StyledText], int], limit: int
    ) -> Iterator[tuple[int, StyledText]]:
        """Yield pieces whose `measure` is within `limit`, each with the index of its start.

        They end at breaks where possible.
        """
        start = 0
        while start < len(self.text):
            piece = self.cut(start, start + limit)
            length = piece._count_fitting(measure, limit)
            if start + length < len(self.text):
                breaks = (piece.text.rfind(mark, length // 2, length) + 1 for mark in "\n ")
                length = next(filter(None, breaks), length)
            if shown := len(piece.text[:length].rstrip()):
                yield start, piece.cut(0, shown)
            start += length

    def _count_fitting(self, measure: Callable[[StyledText], int], limit: int) -> int:
        if measure(self) <= limit:
            return len(self.text)
        lengths = range(1, len(self.text))
        return bisect_right(lengths, limit, key=lambda end: measure(self.cut(0, end))) or 1


def count_units(text: str) -> int:
    """Return the length of a text in UTF-16 code units."""
    return len(text.encode("utf-16-le", "replace")) // 2


def parse_markdown(source: str) -> StyledText:
    """Render Markdown. A text that the parser cannot handle in full is returned as it is."""
    with suppress(RecursionError, ValueError):  # Nesting in an image, or a very long entity.
        if not may_have_huge_table(source):
            return _parse_markdown(source)
    return StyledText(source)


def _parse_markdown(source: str) -> StyledText:
    from markdown_it import MarkdownIt
    from markdown_it.tree import SyntaxTreeNode

    parser = MarkdownIt("commonmark", {"html": False, "maxNesting": _MAX_NESTING})
    tokens = parser.enable(["table", "strikethrough"]).disable("reference").parse(source)
    levels = (each.level for token in tokens for each in [token, *(token.children or ())])
    if max(levels, default=0) >= _MAX_NESTING - 1:
        return StyledText(source)
    content = _render(SyntaxTreeNode(tokens))
    languages = [token.info.partition(" ")[0] for token in tokens if token.type == "fence"]
    shown = _count_letters("".join([content.text, *languages]))
    is_complete = content.text.strip() and _count_letters(source) <= shown
    return content if is_complete else StyledText(source)


def _count_letters(text: str) -> Counter[str]:
    return Counter(filter(str.isalnum, unescape(unquote(text))))


def join_texts(pieces: Iterable[StyledText], separator: str = "") -> StyledText:
    """Concatenate texts with their styles, with a separator between those that are not empty."""
    text = ""
    spans: list[Span] = []
    for piece in pieces:
        if text and piece.text:
            text += separator
        spans += [
            Span(len(text) + start, len(text) + end, each) for start, end, each in piece.spans
        ]
        text += piece.text
    return StyledText(text, tuple(spans))


def _render(node: SyntaxTreeNode) -> StyledText:
    content = _render_content(node)
    if content.text and (style := _STYLES.get(node.type)):
        return StyledText(content.text, (Span(0, len(content.text), style),))
    return content


def _render_content(node: SyntaxTreeNode) -> StyledText:
    children = map(_render, node.children)
    match node.type:
        case "root":
            content = join_texts(children, "\n\n")
        case "bullet_list" | "ordered_list":
            content = join_texts(children, "\n")
        case "list_item":
            marker = "  " * (node.level // 2) + (f"{node.info}. " if node.info else "• ")
            content = join_texts([StyledText(marker), join_texts(children, "\n")])
        case "blockquote":
            content = join_texts([StyledText("> "), join_texts(children, "\n> ")])
        case "table":
            content = _render_table(node)
        case "link" | "image":
            content = join_texts(children)
            address = node.attrs.get("href") or node.attrs.get("src")
            if address and address != content.text:
                content = join_texts([content, StyledText(f"({address})")], " ")
        case "softbreak" | "hardbreak":
            content = StyledText("\n")
        case "hr":
            content = StyledText("———")
        case _:
            content = (
                join_texts(children) if node.children else StyledText(node.content.rstrip("\n"))
            )
    return content


def _render_table(table: SyntaxTreeNode) -> StyledText:
    titles, *rows = (
        [*map(_render, row.children)] for section in table.children for row in section.children
    )
    lengths = [sum(len(cell.text) for cell in row) for row in (titles, *rows)]
    if not rows or lengths[0] * len(rows) > _MAX_TABLE_GROWTH * sum(lengths):
        return join_texts((_join_cells(row) for row in (titles, *rows)), "\n")
    lines = []
    for row in rows:
        cells = (join_texts(pair, ": ") for pair in zip(titles, row, strict=True) if pair[1].text)
        lines.append(join_texts([StyledText("• "), join_texts(cells, "; ")]))
    return join_texts(lines, "\n")


def _join_cells(row: Iterable[StyledText]) -> StyledText:
    return join_texts((cell if cell.text else StyledText("–") for cell in row), "; ")
