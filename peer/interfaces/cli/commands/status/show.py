"""`peer status`: show a peer's state on one screen."""

from __future__ import annotations

from peer.interfaces.cli.commands.status import group
from peer.interfaces.cli.invocation import Invocation, fetch_updates
from peer.interfaces.formatting import output
from peer.interfaces.formatting.status import format_status
from peer.service.scheduling.select import find_tick_runner
from soma_protocol.records import replace


@group.command(
    "show",
    short_help="Show a peer's health and pending work on one screen.",
    examples=["peer status", "peer status show --as core --json"],
)
def command(invocation: Invocation) -> None:
    """Show a peer's state on one screen; the first line names any problem.

    New halts, heartbeats, messages and results are read from the shared folder first.
    """
    peer = invocation.open_peer()
    fetch_updates(peer)
    status = peer.status()
    unscheduled = find_tick_runner(*invocation.identity()) is None
    value = replace(status, next_tick=None, next_tick_s=None) if unscheduled else status
    output.print_result(invocation, value, lambda: format_status(status, unscheduled=unscheduled))
