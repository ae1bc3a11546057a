"""`peer member show`: show a member's latest heartbeat."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.interfaces.cli.commands.member import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.status import format_next_tick, format_tick_time
from peer.kernel.health.heartbeats import describe_heartbeat


@group.command("show", examples=["peer member show", "peer member show librarian --json"])
@click.argument("name", required=False)
def command(invocation: Invocation, name: str | None) -> None:
    """Show the latest heartbeat of NAME, or your own. Every tick publishes one.

    The heartbeat is read from the shared folder. If that fails, the one seen by your last tick is
    shown.
    """
    heartbeat = describe_heartbeat(invocation.open_context(), name)
    output.print_warning(heartbeat["error"])
    output.print_result(invocation, heartbeat, lambda: _format_heartbeat(heartbeat))


def _format_heartbeat(heartbeat: dict[str, Any]) -> Iterator[str]:
    """Yield the fields of a heartbeat, one per line."""
    name = output.bold(heartbeat["name"])
    due = format_next_tick(heartbeat["next_tick"], heartbeat["next_tick_s"])
    if heartbeat["seq"] is None:
        yield f"{name}  has never synced, as far as this home knows"
        yield f"  next tick  {due}"
        return
    state = f", considered {heartbeat['state']}" if "state" in heartbeat else ""
    yield f"{name}  tick {heartbeat['seq']}: {output.sanitize_line(heartbeat['lifecycle'])}{state}"
    yield (
        f"  last tick  {format_tick_time(heartbeat['last_tick'])}, "
        f"{output.format_age(heartbeat['last_tick_s'])}"
    )
    yield f"  next tick  {due}"
    yield f"  epoch      {heartbeat['epoch']}"
    if heartbeat["source"] == "remembered":
        yield "  (as of your last tick; the shared folder has no valid heartbeat now)"
        return
    if heartbeat["halted"]:
        yield "  halted     by a steward"
    feed = heartbeat["feed"]
    yield (
        "  feed       "
        f"{'published up to page ' + str(feed['seq']) if feed else 'nothing published yet'}"
    )
    yield (
        f"  mail to    {output.sanitize_line(' '.join(heartbeat['pending_recipients'])) or 'none'}"
    )
    heads = ", ".join(f"{_get_document_kind(head)} {head['number']}" for head in heartbeat["heads"])
    yield f"  documents  {output.sanitize_line(heads) or 'none'}"
    yield f"  software   {output.sanitize_line(heartbeat['software'])}"


def _get_document_kind(head: dict[str, Any]) -> str:
    """Extract the kind from a document type: `soma/roster/1` gives `roster`."""
    return str(head["document_type"]).removeprefix("soma/").partition("/")[0]
