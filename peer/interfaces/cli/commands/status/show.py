"""`peer status`: show a peer's state on one screen."""

from __future__ import annotations

from contextlib import suppress

import click

from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.commands.status import group
from peer.interfaces.cli.invocation import Invocation, fetch_updates
from peer.interfaces.formatting import output
from peer.interfaces.formatting.status import format_status
from peer.kernel.base.clock import sleep_ms
from peer.kernel.platform.screen import open_screen
from peer.service.scheduling.select import find_tick_runner
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

WATCH_INTERVAL_MS = 2_000


@group.command(
    "show",
    short_help="Show a peer's health and pending work on one screen.",
    examples=["peer status", "peer status show --as core --json", "peer status --watch"],
)
@click.option("--watch", is_flag=True, help="Refresh the screen until Ctrl-C")
def command(invocation: Invocation, watch: bool) -> None:
    """Show a peer's state on one screen; the first line names any problem.

    New halts, heartbeats, messages and results are read from the shared folder first.
    """
    peer = invocation.open_peer()
    fetch_updates(peer)
    if watch:
        _watch_status(invocation, peer)
        return
    status = peer.status()
    unscheduled = _is_unscheduled(invocation)
    value = replace(status, next_tick=None, next_tick_s=None) if unscheduled else status
    output.print_result(invocation, value, lambda: format_status(status, unscheduled=unscheduled))


def _is_unscheduled(invocation: Invocation) -> bool:
    return find_tick_runner(*invocation.identity()) is None


def _watch_status(invocation: Invocation, peer: Peer) -> None:
    """Redraw the status on the terminal's alternate screen until Ctrl-C."""
    if invocation.json or output.get_terminal_width() is None:
        raise UsageError(
            "--watch needs a terminal and text output; remove it to print the status once"
        )
    has_colour = click.get_current_context().color is not False
    unscheduled = _is_unscheduled(invocation)
    with suppress(KeyboardInterrupt), open_screen() as screen:
        while True:
            fetch_updates(peer, is_repeat=True)
            lines = format_status(peer.status(), unscheduled=unscheduled)
            screen.draw([line if has_colour else click.unstyle(line) for line in lines])
            sleep_ms(WATCH_INTERVAL_MS)
