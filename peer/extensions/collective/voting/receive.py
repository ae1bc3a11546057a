"""Count the proposals and votes that other peers publish."""

from __future__ import annotations

from peer.extensions.collective.voting.store import VoteStore, find_vote_error, store_vote
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol.messages import Item
from soma_protocol.page import ALL


def count_vote(peer: LocalPeer, item: Item, audience: str) -> str | None:
    """Store a proposal or vote, and return the problem to report if its signature is invalid."""
    if audience != ALL:
        return None  # The other voters cannot see a direct message.
    if reason := find_vote_error(item, peer.identity.network):
        return f"count-vote for item {item.id[:8]} refused: {reason}"
    store_vote(peer.home[VoteStore], item, peer.identity.network)
    return None
