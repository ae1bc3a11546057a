"""`peer trace ID`: where a message is, and how it got there."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import id_argument
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.mail.trace import Event, Trace


@click.command(epilog=output.format_examples("peer trace k3vab2c7", "peer trace k3va --json"))
@id_argument
@click.option("--offline", is_flag=True, help="Do not look into the shared folder")
@common_options
def command(invocation: Invocation, id: str, offline: bool) -> None:
    """Show where a message is and how it got there: in this home, and in the shared folder now.

    Where its reader is a peer of this home, too, that side is shown as well. Whether somebody has
    read a message only the reader's own trace tells.
    """
    found = invocation.open_peer().trace(id, check_share=not offline)
    output.print_result(invocation, found, lambda: _format_trace(found))


def _format_trace(trace: Trace) -> Iterator[str]:
    way = " → ".join(map(output.sanitize_line, trace.way or (trace.sender, trace.to)))
    yield f"{trace.id}  {way}  {output.bold(trace.state)}"
    yield from _format_events(trace.events)
    for side in trace.other_sides:
        yield f"{output.bold(side.peer)} says" + ("" if side.events else ": not received yet")
        yield from _format_events(side.events)
    if trace.share is None:
        return
    if trace.share.fault:
        fault = output.sanitize_line(trace.share.fault)
        yield output.dim(f"The shared folder cannot be looked at: {fault}")
    elif trace.share.facts:
        yield output.bold("shared folder") + " now"
        yield from (
            f"  {one.what:<13} {output.sanitize_line(one.text)}" for one in trace.share.facts
        )


def _format_events(events: tuple[Event, ...]) -> Iterator[str]:
    for event in events:
        at = event.at.replace("T", " ").removesuffix("Z")
        yield f"  {output.dim(at)}  {event.what:<13} {output.sanitize_line(event.where)}"
