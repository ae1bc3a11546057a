"""Fetch the summaries of other clusters between ticks, when the user asks for them."""

from __future__ import annotations

from contextlib import suppress

from peer.extensions.collective.summaries import fetch_summaries
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.service.tick.receiving import fetch_presence
from peer.trust.governance.remote_members import fetch_missing_rosters
from soma_protocol.errors import HomeError, ShareError


def refresh_summaries(peer: LocalPeer) -> bool:
    """Read the latest heartbeats and summaries between ticks, and return whether that succeeded."""
    # An agent's sandbox can read the home, but not write to it.
    with suppress(HomeError, ShareError):
        if not fetch_presence(peer):
            return False
        with lock.try_acquire_briefly(peer.folder) as acquired:
            if acquired:
                fetch_summaries(peer, retry=True)
                fetch_missing_rosters(peer)
                return True
    return False
