"""Route questions by sketches, and exchange the summaries of clusters, on every bridge."""

from __future__ import annotations

from peer.extensions.collective.regions.summaries import exchange_summaries
from peer.extensions.collective.routing.answers import AnsweringRouter
from peer.extensions.collective.state_keys import LINK_ANSWERS, LINK_CLAIMS
from peer.kernel.base.local_peer import LocalPeer
from peer.knowledge.gossip.hooks import GossipHooks, QuestionRouter
from peer.knowledge.gossip.link import Link


class CollectiveGossipHooks(GossipHooks):
    """The additions of this extension to a bridge."""

    def open_router(self, link: Link) -> QuestionRouter:
        """Return the router that compares sketches, and brings stored answers back."""
        return AnsweringRouter(link)

    def clear_link(self, peer: LocalPeer, cluster: str) -> None:
        """Delete the link's matches and claims."""
        peer.home.state.delete(LINK_ANSWERS[cluster])
        peer.home.state.delete(LINK_CLAIMS[cluster])

    def finish_round(self, peer: LocalPeer) -> list[str]:
        """Publish, fetch and sign summaries."""
        return exchange_summaries(peer)
