"""`peer agent sessions`: list the open agent sessions of all machines."""

from __future__ import annotations

from peer.api.peer import Peer
from peer.cli.commands.agent import group
from peer.cli.invocation import Invocation
from peer.formatting import output
from peer.formatting.status import format_session_table
from soma_protocol.errors import UsageError

_NO_SESSIONS = "No open sessions; start an agent program that `peer connect` has connected"


@group.command("sessions", examples=["peer agent sessions", "peer agent sessions --json"])
def command(invocation: Invocation) -> None:
    """List the open agent sessions of all machines in the cluster.

    Use an address to message one session: `peer send desktop/shop TEXT`. The latest heartbeats are
    read first, for at most two seconds. If a machine goes offline, its sessions disappear within
    six minutes.
    """
    peer = _open_any_peer(invocation)
    sessions = peer.sessions()
    output.print_warning(peer.warning)
    output.print_result(
        invocation,
        sessions,
        lambda: format_session_table(sessions) if sessions else [_NO_SESSIONS],
    )


def _open_any_peer(invocation: Invocation) -> Peer:
    """Open the selected peer. If several of one cluster match, any of them will do."""
    try:
        return invocation.open_peer()
    except UsageError:
        matches = invocation.identities([])
        if len({(identity.network, identity.cluster) for _, identity in matches}) != 1:
            raise
        return Peer(*matches[0], exit_on_hang=True)
