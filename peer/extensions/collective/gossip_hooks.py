"""Exchange the summaries of clusters on every bridge."""

from __future__ import annotations

from peer.extensions.collective.regions.summaries import exchange_summaries
from peer.home.local_peer import LocalPeer
from peer.knowledge.gossip.bridge_tick import GossipHooks


class CollectiveGossipHooks(GossipHooks):
    """The additions of this extension to a bridge."""

    def finish_round(self, peer: LocalPeer) -> list[str]:
        """Publish, fetch and sign summaries."""
        return exchange_summaries(peer)
