"""`peer agent sessions`: list the open agent sessions of all machines."""

from __future__ import annotations

from contextlib import suppress

from peer.coding.sessions.listing import Session, format_session_table, list_sessions
from peer.home.local_peer import LocalPeer
from peer.interfaces.operation import Result, operation
from peer.service.tick.receiving import fetch_presence
from soma_protocol.errors import HomeError

_NO_SESSIONS = "No open sessions; start an agent program that `peer connect` has connected"
_OUT_OF_DATE = (
    "could not read the latest heartbeats, so other machines' sessions may be out of date; check"
    " with `peer status`"
)


@operation(
    "agent sessions",
    callers=("agent",),
    is_query=True,
    examples=["peer agent sessions", "peer agent sessions --json"],
)
def list_live(peer: LocalPeer) -> Result[list[Session]]:
    """List the open agent sessions of all machines in the cluster.

    Those of an offline machine disappear within six minutes.

    Note: Use an address to message one session: `peer send desktop/shop TEXT`. The latest
    heartbeats are read first, for at most two seconds.
    """
    is_current = False
    with suppress(HomeError):  # An agent's sandbox can read the home, but not write to it.
        is_current = fetch_presence(peer)
    sessions = list_sessions(peer)
    lines = format_session_table(sessions) if sessions else [_NO_SESSIONS]
    return Result(sessions, lines, [] if is_current else [_OUT_OF_DATE])
