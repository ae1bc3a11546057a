"""Decide whether a peer lets an agent answer other peers' questions."""

from __future__ import annotations

from peer.core.autonomy import is_autonomous
from peer.core.local_peer import LocalPeer


def has_answering_agent(peer: LocalPeer) -> bool:
    """Return whether `answer.engine` is set or autonomy is on."""
    return bool(peer.settings.answer.engine) or is_autonomous(peer)
