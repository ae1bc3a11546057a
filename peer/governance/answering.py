"""Decide whether a peer lets an agent answer other peers' questions."""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.storage import state_keys


def has_answering_agent(peer: LocalPeer) -> bool:
    """Return whether the peer is an agent, whose turns answer questions."""
    return peer.home.state.get(state_keys.AGENT_CONFIG) is not None
