"""The items that tell an asker how far its question reaches beyond its cluster.

A bridge publishes a *search report* for a question from below, after the matches that it brings
down. An agent that answers other clusters publishes an *offer*. That is an insight, so it reaches
every cluster that the agent's other insights reach, and so does its retraction.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical
from soma_protocol.governance.documents import is_below
from soma_protocol.messages import Research
from soma_protocol.relay import OFFER_TOPIC, cluster_of, linked_clusters

SEARCHED = "searched"  # The step of a report on a search that has reached the top.
PARTIAL = "partial"  # The step of a report on a search that has ended earlier.


def list_upward_bridges(peer: LocalPeer) -> list[str]:
    """Return the full addresses of the bridges from a peer's cluster to a region above it."""
    roster = get_authorization(peer).roster
    return [
        peer.full_address(member.name)
        for member in (roster.members if roster else ())
        if any(is_below(peer.identity.cluster, name) for name in linked_clusters(member.roles))
        if member.active
    ]


def is_from_below(peer: LocalPeer, address: str) -> bool:
    """Return whether a full address is in a cluster below a peer's own, so a bridge searches."""
    return is_below(cluster_of(address), peer.identity.cluster)


def find_search_report(peer: LocalPeer, question_id: str) -> str:
    """Return `SEARCHED` or `PARTIAL` if an upward bridge has reported on a question, or else ""."""
    steps = {
        fields["body"]["step"]
        for message in peer.home.messages.list_thread(question_id)
        if message.kind == Research.kind and message.has_content and message.understood
        # A report is unprocessed until the earlier pages, which have its matches, are here.
        if message.state != "new" and message.author in list_upward_bridges(peer)
        if (fields := canonical.decode(message.data)).get("re") == question_id
    }
    return next((step for step in (SEARCHED, PARTIAL) if step in steps), "")


def find_offers(peer: LocalPeer, authors: Iterable[str]) -> dict[str, KnowledgeNode]:
    """Return the unretracted offers of those authors that have one, by full address."""
    return {
        author: offer
        for author in dict.fromkeys(authors)
        if (offer := peer.home.nodes.find_newest_insight(author, OFFER_TOPIC))
    }
