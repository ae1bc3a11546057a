"""`peer agent sessions`: list the open agent sessions of all machines."""

from __future__ import annotations

from peer.extensions.sessions.api import Sessions
from peer.extensions.sessions.listing import format_session_table
from peer.interfaces.cli.commands.agent import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output

_NO_SESSIONS = "No open sessions; start an agent program that `peer connect` has connected"


@group.command("sessions", examples=["peer agent sessions", "peer agent sessions --json"])
def command(invocation: Invocation) -> None:
    """List the open agent sessions of all machines in the cluster.

    Use an address to message one session: `peer send desktop/shop TEXT`. The latest heartbeats are
    read first, for at most two seconds. If a machine goes offline, its sessions disappear within
    six minutes.
    """
    peer = invocation.open_peer()
    sessions = Sessions(peer).list_live()
    output.print_warning(peer.warning)
    output.print_result(
        invocation,
        sessions,
        lambda: format_session_table(sessions) if sessions else [_NO_SESSIONS],
    )
