"""Decide whether a peer lets an agent answer other peers' questions."""

from __future__ import annotations

from peer.core.autonomy import is_autonomous
from peer.core.local_peer import LocalPeer
from peer.governance.authorization import get_authorization


def has_answering_agent(peer: LocalPeer) -> bool:
    """Return whether `answer.engine` is set or autonomy is on, unless the peer is a mailbox."""
    is_enabled = bool(peer.settings.answer.engine) or is_autonomous(peer)
    return is_enabled and not get_authorization(peer).is_mailbox
