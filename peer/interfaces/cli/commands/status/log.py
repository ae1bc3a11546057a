"""`peer status log`: show a peer's log."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.interfaces.cli.arguments import parse_age_ms
from peer.interfaces.cli.commands.status import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.kernel.base.clock import SystemClock
from peer.kernel.health.log import read_recent_entries

_STANDARD_FIELDS = ("time", "level", "event", "peer", "text")


@group.command(
    "log", examples=["peer status log", "peer status log -n 5 --level warning --since 1h"]
)
@click.option(
    "-n",
    "lines",
    type=click.IntRange(1, 100_000),
    default=20,
    metavar="N",
    help="Number of lines  [default: 20]",
)
@click.option(
    "--level",
    type=click.Choice(["info", "warning", "error"]),
    default="info",
    help="Minimum level to show",
)
@click.option("--since", metavar="TIME", help="Only entries newer than this, such as 30min or 2d")
def command(invocation: Invocation, lines: int, level: str, since: str | None) -> None:
    """Show the most recent log entries, oldest first.

    The log files are in `log/` in the peer's directory, with one JSON object per line.
    """
    folder, _ = invocation.identity()
    since_ms = 0 if since is None else SystemClock().wall_ms() - parse_age_ms(since)
    entries = read_recent_entries(folder, lines, level, since_ms)
    output.print_result(invocation, entries, lambda: _format_log(entries))


def _format_log(entries: list[dict[str, Any]]) -> Iterator[str]:
    """Yield one line per log entry."""
    if not entries:
        yield "No log entries; every `peer tick` writes one"
    for entry in entries:
        level = str(entry.get("level", ""))
        level_label = (
            output.style_error(f"{level:<7}") if level in ("warning", "error") else f"{level:<7}"
        )
        timestamp = output.dim(output.sanitize_line(entry["time"])[:19].replace("T", " "))
        yield f"{timestamp}  {level_label}  {output.sanitize_line(format_log_entry(entry))}"


def format_log_entry(entry: dict[str, Any]) -> str:
    """Format a log entry as its event, its non-zero fields as `key=value`, and its text."""
    fields = [
        f"{key}={entry[key]}"
        for key in entry
        if key not in _STANDARD_FIELDS and entry[key] not in (0, "")
    ]
    text = [str(entry["text"])] if entry.get("text") else []
    return " ".join([str(entry.get("event", "")), *fields, *text])
