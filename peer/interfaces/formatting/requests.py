"""Format the trace of a request as a tree, with the start, time and cost of each step."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.requests.models import RequestTrace, Span, format_elapsed
from peer.home.text import format_known_cost, format_minute, format_timestamp
from peer.interfaces.formatting import output
from peer.interfaces.formatting.terminal import display_width, pad_to_width, wrap_line

_WIDTH = 80
_TREE_WIDTH = 56
_MAX_INDENT = 30
_MAX_TEXT_CHARS = 400


def format_request(trace: RequestTrace) -> Iterator[str]:
    """Yield the lines of a request's tree, none wider than 80 columns."""
    start_ms = trace.root.start_ms or 0
    yield f"request: {output.bold(trace.state)} · {trace.format_totals()}"
    began = f"began {format_minute(format_timestamp(start_ms))} UTC"
    yield output.dim(_format_row(began, "after", "took", "cost"))
    yield from _format_span(trace.root, start_ms, "", "")
    yield output.dim("--json has the texts in full.")


def _format_row(label: str, *cells: str) -> str:
    return (pad_to_width(label, _TREE_WIDTH) + "".join(f"{cell:>8}" for cell in cells)).rstrip()


def _format_span(span: Span, start_ms: int, branch: str, indent: str) -> Iterator[str]:
    if span.kind == "tool_call":  # A turn can have hundreds.
        line = output.sanitize_line(f"{span.title} {span.text}")
        yield _cut(_fit_indent(branch) + line, _WIDTH)
        return
    facts = [*(() if span.state == "done" else (span.state,)), *span.remarks]
    if span.unused_approval:
        facts.append(f"to revoke the approval, run `peer approve {span.unused_approval} --deny`")
    if span.request not in ("", span.id):
        facts.append(f"in request {span.request[: output.ID_CHARS]}")
    elif span.request:
        facts.append("a request of its own")
    short_id = span.id[: output.ID_CHARS] if span.kind in ("message", "task") else ""
    heading = f"{span.title} {short_id}" + (f" ({'; '.join(facts)})" if facts else "")
    margin = _fit_indent(indent + ("│ " if span.children else "  "))
    first, *rest = wrap_line(output.sanitize_line(heading), _TREE_WIDTH - len(margin))
    yield _format_row(
        _fit_indent(branch) + first,
        format_elapsed(span.start_ms - start_ms) if span.start_ms else "",
        format_elapsed(span.duration_ms),
        format_known_cost(span.cost, span.has_unknown_cost)
        if span.cost or span.has_unknown_cost
        else "",
    )
    yield from (margin + line for line in rest)
    for mark, text in ((">", span.text), ("=", span.result), ("+", ", ".join(span.attachments))):
        if line := output.sanitize_line(text[:_MAX_TEXT_CHARS]):
            yield margin + output.dim(_cut(f"{mark} {line}", _WIDTH - len(margin)))
    for gap in span.gaps:
        lines = wrap_line(output.sanitize_line(gap), _WIDTH - len(margin) - 2)
        yield from (f"{margin}! {line}" for line in lines)
    for number, child in enumerate(span.children, 1):
        fork, stem = ("└ ", "  ") if number == len(span.children) else ("├ ", "│ ")
        yield from _format_span(child, start_ms, indent + fork, indent + stem)


def _cut(line: str, columns: int) -> str:
    """Shorten a line to a number of columns, of which a character can take two."""
    if display_width(line) <= columns:
        return line
    line = line[:columns]
    while display_width(line) >= columns:
        line = line[:-1]
    return f"{line}…"


def _fit_indent(indent: str) -> str:
    return indent if len(indent) <= _MAX_INDENT else "…" + indent[1 - _MAX_INDENT :]
