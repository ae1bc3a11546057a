"""Lay out the content of an approval for a terminal. Untrusted text stays behind the margin."""

from __future__ import annotations

from functools import partial

from peer.interfaces.formatting.terminal import wrap_line
from peer.trust.approvals.presentation import (
    VALUE_MARGIN,
    describe_origin,
    escape_line,
    escape_text,
    fold_rows,
    format_fields,
)
from peer.trust.approvals.store import Approval
from peer.trust.approvals.wording import list_call_fields

DEFAULT_COLUMNS = 80
MAX_VALUE_ROWS = 32  # All long values of an approval share these, unless it is shown in full.
MAX_TARGET_ROWS = 2
MAX_CONTEXT_ROWS = 4


def format_call_rows(approval: Approval, columns: int, *, is_full: bool) -> tuple[list[str], bool]:
    """Return the rows of an approval's text and fields, and whether anything was left out.

    Args:
        approval: A call that has fields, or a rule.
        columns: The width that the rows may use.
        is_full: Whether long values are shown whole, instead of folded.
    """
    wrap = partial(wrap_line, columns=columns - len(VALUE_MARGIN))
    first_row, *other_rows = [row for line in escape_text(approval.text) for row in wrap(line)]
    # Before a rule's number, the margin would read as "greater than".
    margin = VALUE_MARGIN if approval.fields else ""
    target = [first_row, *(margin + row for row in other_rows)]
    shown_target = target if is_full else fold_rows(target, MAX_TARGET_ROWS)
    fields = list_call_fields(approval)
    rows, is_folded = format_fields(fields, wrap, None if is_full else MAX_VALUE_ROWS)
    return [*shown_target, *rows], is_folded or shown_target != target


def list_context(
    approval: Approval, columns: int, *, is_full: bool
) -> tuple[list[tuple[str, list[str]]], bool]:
    """Return an approval's request and the agent's reason, and whether anything was left out.

    Each is a heading with the rows that it quotes, none of which resembles a field. The arguments
    are those of `format_call_rows`.
    """
    parts = [(describe_origin(approval), approval.request_title)] if approval.request else []
    if approval.purpose:
        parts.append((escape_line(f"{approval.agent} gives this reason"), approval.purpose))
    context, is_folded = [], False
    for heading, text in parts:
        rows = [
            VALUE_MARGIN + row
            for line in (escape_text(text) if text else ())
            for row in wrap_line(line, columns - len(VALUE_MARGIN))
        ]
        shown = rows if is_full else fold_rows(rows, MAX_CONTEXT_ROWS)
        is_folded |= shown != rows
        context.append((f"{heading}:" if rows else heading, shown))
    return context, is_folded
