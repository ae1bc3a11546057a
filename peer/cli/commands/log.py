"""`peer log`: what ticks noted."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.cli.arguments import parse_age_ms
from peer.cli.invocation import Invocation, read_wall_clock_ms
from peer.cli.options import common_options
from peer.formatting import output

_STANDARD_FIELDS = ("time", "level", "event", "peer", "text")


@click.command(
    epilog=output.format_examples("peer log", "peer log -n 5 --level warning --since 1h")
)
@click.option("-n", "lines", type=click.IntRange(1, 100_000), default=20, help="How many lines")
@click.option(
    "--level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="debug",
    help="Only this level and worse",
)
@click.option("--since", metavar="TIME", help="Only what is younger: 30min, 1h, 2d")
@common_options
def command(invocation: Invocation, lines: int, level: str, since: str | None) -> None:
    """Show the newest lines of the log, the oldest of them first.

    The files are in `log/` in the directory of the peer, with one JSON object a line.
    """
    from peer.health.log import read_recent_entries

    folder, _ = invocation.identity()
    since_ms = 0 if since is None else read_wall_clock_ms() - parse_age_ms(since)
    entries = read_recent_entries(folder, lines, level, since_ms)
    output.print_result(invocation, entries, lambda: _format_log(entries))


def _format_log(entries: list[dict[str, Any]]) -> Iterator[str]:
    if not entries:
        yield "No log entries; every `peer tick` writes one"
    for entry in entries:
        level = str(entry.get("level", ""))
        mark = output.style_error(f"{level:<7}") if level in ("warning", "error") else f"{level:<7}"
        at = output.dim(output.sanitize_line(entry["time"])[:19].replace("T", " "))
        yield f"{at}  {mark}  {output.sanitize_line(format_log_entry(entry))}"


def format_log_entry(entry: dict[str, Any]) -> str:
    """The event, what it counted (not what was 0), and its text."""
    rest = [
        f"{key}={entry[key]}"
        for key in entry
        if key not in _STANDARD_FIELDS and entry[key] not in (0, "")
    ]
    text = [str(entry["text"])] if entry.get("text") else []
    return " ".join([str(entry.get("event", "")), *rest, *text])
