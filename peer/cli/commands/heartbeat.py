"""`peer heartbeat`: the sign of life of a member, and when the next one is due."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core.text import format_minute
from peer.formatting import output


@click.command(epilog=output.format_examples("peer heartbeat", "peer heartbeat librarian --json"))
@click.argument("name", required=False)
@common_options
def command(invocation: Invocation, name: str | None) -> None:
    """Show the heartbeat of NAME, or yours: what every tick leaves for the others to see.

    It is read from the shared folder now; where that is impossible, this shows what your last tick
    saw.
    """
    from peer.health.heartbeats import describe_heartbeat

    found = describe_heartbeat(invocation.open_context(), name)
    if found["fault"]:
        output.print_note(f"peer: {output.sanitize_line(found['fault'])}")
    output.print_result(invocation, found, lambda: _format_heartbeat(found))


def _format_heartbeat(heartbeat: dict[str, Any]) -> Iterator[str]:
    name = output.bold(heartbeat["name"])
    due = format_next_tick(heartbeat["next_tick"], heartbeat["next_tick_s"])
    if heartbeat["seq"] is None:
        yield f"{name}  has never synced, as far as this home knows"
        yield f"  next tick  {due}"
        return
    state = f", seems {heartbeat['state']}" if "state" in heartbeat else ""
    yield f"{name}  tick {heartbeat['seq']}: {output.sanitize_line(heartbeat['lifecycle'])}{state}"
    yield f"  last tick  {format_tick_time(heartbeat['last_tick'])}, {output.format_age(heartbeat['last_tick_s'])}"
    yield f"  next tick  {due}"
    yield f"  epoch      {heartbeat['epoch']}"
    if heartbeat["source"] == "remembered":
        yield "  (as your last tick saw it; the shared folder has none to believe now)"
        return
    if heartbeat["halted"]:
        yield "  halted     by a steward"
    feed = heartbeat["feed"]
    yield f"  feed       {'page ' + str(feed['seq']) if feed else 'nothing published yet'}"
    yield f"  mail for   {output.sanitize_line(' '.join(heartbeat['mail'])) or 'nobody to fetch here'}"
    heads = ", ".join(f"{_get_document_kind(head)} {head['number']}" for head in heartbeat["heads"])
    yield f"  knows      {output.sanitize_line(heads) or 'no documents of stewards'}"
    yield f"  software   {output.sanitize_line(heartbeat['software'])}"


def _get_document_kind(head: dict[str, Any]) -> str:
    """`roster` of `soma/roster/1`."""
    return str(head["of"]).removeprefix("soma/").partition("/")[0]


def format_next_tick(timestamp: str | None, seconds: int | None) -> str:
    """When the next tick is due, and in how many seconds that is, as a person says it."""
    if seconds is None:
        return "not announced yet"
    if seconds < 0:
        return f"was due {format_tick_time(timestamp)}, {output.format_age(-seconds)}"
    return f"by {format_tick_time(timestamp)}, in {output.format_duration(seconds)}"


def format_tick_time(timestamp: str | None) -> str:
    """An instant of JSON, to the minute."""
    return "never" if timestamp is None else f"{format_minute(timestamp)} UTC"
