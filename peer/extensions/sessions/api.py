"""The Python API of agent sessions."""

from __future__ import annotations

from peer.extensions.sessions.listing import Session, list_sessions
from peer.interfaces.api.peer import Peer
from peer.kernel.tick.receiving import fetch_presence
from soma_protocol.errors import HomeError


class Sessions:
    """Lists the agent sessions that a peer can reach."""

    def __init__(self, peer: Peer) -> None:
        self.peer = peer

    def list_live(self) -> list[Session]:
        """Return the live agent sessions of all machines in the cluster, sorted by address.

        The latest heartbeats are read first, for at most two seconds. If that fails,
        `peer.warning` is set and the heartbeats that were read earlier are used.
        """
        self.peer.warning = None
        try:
            is_current = fetch_presence(self.peer.local)
        except HomeError:  # An agent's sandbox can read the home, but not write to it.
            is_current = False
        if not is_current:
            self.peer.warning = (
                "could not read the latest heartbeats, so other machines' sessions may be out of"
                " date; check with `peer status`"
            )
        return list_sessions(self.peer.local)
