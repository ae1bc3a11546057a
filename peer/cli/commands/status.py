"""`peer status`: show a peer's state on one screen."""

from __future__ import annotations

import sys

import click

from peer.api.peer import Peer
from peer.cli.invocation import Invocation
from peer.cli.notices import add_steward_notices
from peer.cli.options import common_options
from peer.core.clock import sleep_ms
from peer.formatting import output
from peer.formatting.status import (
    format_status,
)
from peer.platform.terminal import enable_escape_sequences
from peer.scheduling.install import find_tick_runner
from peer.views.models import Status
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

WATCH_INTERVAL_MS = 2_000
# VT100 and xterm escape sequences.
_ENTER_ALT_SCREEN = "\x1b[?1049h\x1b[?25l"
_LEAVE_ALT_SCREEN = "\x1b[?25h\x1b[?1049l"
_CURSOR_HOME = "\x1b[H"
_CLEAR_LINE_END = "\x1b[K"
_CLEAR_SCREEN_END = "\x1b[J"


@click.command(
    epilog=output.format_examples(
        "peer status", "peer status --as core --json", "peer status --watch"
    )
)
@click.option("--watch", is_flag=True, help="Refresh the screen until Ctrl-C")
@common_options
def command(invocation: Invocation, watch: bool) -> None:
    """Show a peer's state on one screen; the first line names any problem.

    The data is as of the last tick, except that the shared folder's availability is checked now,
    and so are the heartbeats if another peer had open sessions.
    """
    peer = invocation.open_peer()
    if watch:
        _watch_status(invocation, peer)
        return
    status = _load_status(invocation, peer)
    output.print_result(
        invocation, status, lambda: format_status(status, unscheduled=_is_unscheduled(invocation))
    )


def _load_status(invocation: Invocation, peer: Peer) -> Status:
    """Return the peer's status, including the notices for this home's steward."""
    if peer.home.presence.list_remote_peers():
        peer.sessions()  # Other machines' sessions would otherwise time out between ticks.
    status = peer.status()
    return replace(status, concerns=tuple(add_steward_notices(invocation, status.concerns)))


def _is_unscheduled(invocation: Invocation) -> bool:

    return find_tick_runner(*invocation.identity()) is None


def _watch_status(invocation: Invocation, peer: Peer) -> None:
    """Redraw the status on the terminal's alternate screen until Ctrl-C."""
    if invocation.json or output.get_terminal_width() is None:
        raise UsageError(
            "--watch needs a terminal and text output; remove it to print the status once"
        )
    no_colour = click.get_current_context().color is False
    enable_escape_sequences()
    try:
        sys.stdout.write(_ENTER_ALT_SCREEN)
        while True:
            text = "".join(
                f"{line}{_CLEAR_LINE_END}\n"
                for line in format_status(_load_status(invocation, peer))
            )
            sys.stdout.write(
                f"{_CURSOR_HOME}{click.unstyle(text) if no_colour else text}{_CLEAR_SCREEN_END}"
            )
            sys.stdout.flush()
            sleep_ms(WATCH_INTERVAL_MS)
    except KeyboardInterrupt:
        return
    finally:
        sys.stdout.write(_LEAVE_ALT_SCREEN)
