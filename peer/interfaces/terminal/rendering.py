"""Render the parts of a conversation as lines for a terminal (TERM-1).

Untrusted text is sanitized, wrapped and put behind a margin. Only this program writes in the first
column, where the frame of an approval is, so no message can look like an approval.
"""

from __future__ import annotations

import io
import re
from collections import Counter
from collections.abc import Iterator

import click
from markdown_it import MarkdownIt
from rich.console import Console
from rich.markdown import Markdown
from rich.theme import Theme

from peer.home.text import may_have_huge_table
from peer.interfaces.formatting.approvals import (
    DEFAULT_COLUMNS,
    format_call_rows,
    list_context,
)
from peer.interfaces.formatting.hints import complete_hints
from peer.interfaces.formatting.literal_text import is_changed_by_rendering
from peer.interfaces.formatting.output import MARGIN, bold, dim, sanitize_line, sanitize_text
from peer.interfaces.formatting.terminal import MIN_COLUMNS, display_width, wrap_advice, wrap_line
from peer.trust.approvals.kinds import format_id
from peer.trust.approvals.store import Approval

MAX_MARKDOWN_CHARS = 50_000
# These rules hide text or an address, or decode characters after they were sanitized.
_UNSAFE_RULES = ("autolink", "entity", "html_block", "html_inline", "image", "reference")
_PARSER = MarkdownIt().enable("table").disable(_UNSAFE_RULES)
# The defaults have a black background, which does not suit a light terminal.
_THEME = Theme({"markdown.code": "cyan", "markdown.code_block": "none"})
_WORD = re.compile(r"[^\W_]+")


def render_text(text: str, columns: int | None, margin: str = MARGIN) -> list[str]:
    """Return untrusted text literally, behind a margin, and wrapped unless `columns` is None."""
    width = columns and columns - len(click.unstyle(margin))
    return [margin + row for line in _sanitize(text).split("\n") for row in wrap_line(line, width)]


def render_markdown(text: str, columns: int | None) -> list[str]:
    """Return untrusted Markdown behind the margin, with the address after each link.

    The text is shown literally if `columns` is None, or if formatting would lose or change a word,
    as in a table that is too wide or in `2*3*4`.
    """
    rows = None
    if columns is not None and len(text) <= MAX_MARKDOWN_CHARS and not may_have_huge_table(text):
        rows = _format_markdown(_sanitize(text), max(columns - len(MARGIN), MIN_COLUMNS))
    margin = dim(MARGIN)
    return [margin + row for row in rows] if rows else render_text(text, columns, margin)


def _sanitize(text: str) -> str:
    return sanitize_text(text.replace("\r\n", "\n"))


def _format_markdown(text: str, width: int) -> list[str] | None:
    """Return the styled rows of sanitized Markdown, or None if they would misrepresent it."""
    markdown = Markdown("", code_theme="ansi_light", hyperlinks=False)
    markdown.parsed = _PARSER.parse(text)
    if is_changed_by_rendering(markdown.parsed):
        return None
    words = Counter(_WORD.findall(text))
    for token in markdown.parsed:
        if token.type == "fence":
            words.subtract(_WORD.findall(token.info)[:1])  # This names the language.
        for child in token.children or ():
            if child.type == "softbreak":  # In a chat, a line break is meant as one.
                child.type = "hardbreak"
    file = io.StringIO()
    console = Console(
        file=file, width=width, height=1, color_system="standard", legacy_windows=False
    )
    with console.use_theme(_THEME):
        console.print(markdown)
    rows: list[str] = []
    for row in file.getvalue().split("\n"):
        if click.unstyle(row).strip():
            rows.append(row.rstrip(" "))
        elif rows and rows[-1]:
            rows.append("")
    plain = list(map(click.unstyle, rows))
    words.subtract(_WORD.findall("\n".join(plain)))
    return None if +words or any(display_width(row) > width for row in plain) else rows[:-1]


def render_notice(text: str, columns: int | None) -> list[str]:
    """Return a statement of this program, whose suggested commands can be pasted."""
    return wrap_advice(complete_hints(f"- {sanitize_line(text)}"), columns)


def render_approval(
    approval: Approval, code: str, columns: int | None, *, is_full: bool = False
) -> list[str]:
    """Return an approval in a frame, with the commands that decide it.

    Args:
        approval: The open approval.
        code: The argument of those commands, or "" to suggest `peer approve` instead.
        columns: The width of the terminal, or None.
        is_full: Whether the long values of a call are shown whole, instead of folded.
    """
    top, side, bottom = (click.style(mark, fg="yellow") for mark in ("┏━ ", "┃ ", "┗━"))
    margin = side + dim(MARGIN)
    width = (columns or DEFAULT_COLUMNS) - len(click.unstyle(margin))
    lines = ["", top + bold("Your decision") + dim(f" on {format_id(approval)}")]
    lines += render_text(sanitize_line(approval.summary), columns, side)
    is_folded = False
    if approval.fields:
        rows, is_folded = format_call_rows(approval, width, is_full=is_full)
        lines += [margin + row for row in rows]
    else:
        lines += render_text(approval.text.rstrip("\n"), columns, margin)
    context, is_context_folded = list_context(approval, width, is_full=is_full)
    for heading, rows in context:
        lines += [*render_text(heading, columns, side), *(margin + row for row in rows)]
    notes = [*approval.notes, approval.obstacle]
    if is_folded or is_context_folded:
        command = "/approve without a code" if code else f"`peer approve {approval.id} --show`"
        notes.append(complete_hints(f"part of it is not shown; {command} shows all"))
    for note in filter(None, notes):
        lines += render_text(sanitize_line(note), columns, side)
    for choice in _list_choices(approval, code):
        lines += render_text(choice, columns, side)
    return [*lines, bottom]


def _list_choices(approval: Approval, code: str) -> Iterator[str]:
    yield ""
    if not code:
        yield complete_hints(f"run `peer approve {approval.id}`, or add --deny")
        return
    if not approval.obstacle:
        yield f"/approve {code}        approve exactly this"
        if approval.is_correctable:
            yield f'/approve {code} FIELD="VALUE"...  approve it with corrections'
        if scope := approval.details.get("lasting"):
            values = ", within limits that you choose" if approval.fields else ""
            yield f"/always {code}         approve {sanitize_line(scope)}{values}"
    yield f"/deny {code} [REASON]  deny it"
