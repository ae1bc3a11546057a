"""Show a newcomer's agents the starter digest that its mentor sent.

The mentor only chooses the insights. They are read from the newcomer's own home and pass the same
checks as any other insight in a prompt, so a mentor cannot add text of its own.
"""

from __future__ import annotations

from contextlib import suppress

from peer.core.local_peer import LocalPeer
from peer.governance.muting import filter_unmuted
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.relevance import Scope
from peer.knowledge.trust import filter_trustworthy
from peer.knowledge.visibility import filter_visible
from peer.storage.knowledge.graph import KnowledgeNode
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError
from soma_protocol.mentoring import NEWCOMER_DAYS
from soma_protocol.messages import Insight, Mentoring, load_stored_item
from soma_protocol.records import record

MAX_INSIGHTS = 8


@record
class StarterDigest:
    """A newcomer's mentor, by short name, and the recommended insights that its agents may see."""

    mentor: str
    insights: tuple[KnowledgeNode, ...]


def load_starter_digest(peer: LocalPeer, scope: Scope) -> StarterDigest | None:
    """Return the digest for agents in a scope during the first week with a mentor, else None."""
    for relation in peer.home.mentoring.list_current(peer.age_ms):
        is_recent = peer.age_ms - relation.since_ms < NEWCOMER_DAYS * DAY_MS
        if (relation.role, relation.state) == ("mentor", "active") and relation.item and is_recent:
            insights = _select_insights(peer, _list_cited_ids(peer, relation.item), scope)
            return StarterDigest(peer.short_name(relation.peer), insights)
    return None


def _list_cited_ids(peer: LocalPeer, offer_id: str) -> tuple[str, ...]:
    with suppress(NotFoundError):
        message = peer.home.messages.get(offer_id)
        offer = load_stored_item(message.data, understood=True).body
        if isinstance(offer, Mentoring):
            return offer.insights
    return ()


def _select_insights(
    peer: LocalPeer, ids: tuple[str, ...], scope: Scope
) -> tuple[KnowledgeNode, ...]:
    if peer.settings.memory.inject != "yes":
        return ()
    nodes_by_id = peer.home.knowledge.get_many(ids)
    in_scope = [
        node
        for node in map(nodes_by_id.get, dict.fromkeys(ids))
        if node and isinstance(node.item.body, Insight) and scope.includes(node.item.body)
    ]
    nodes = filter_trustworthy(peer, filter_visible(peer, (), filter_unmuted(peer.home, in_scope)))
    beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms()).compute_beliefs(nodes)
    # An insight with a proposed correction may only be shown together with it.
    edges_by_id = peer.home.knowledge.get_incoming_links(beliefs, ("supersedes",))
    replacement_ids = {edge.id for edges in edges_by_id.values() for edge in edges}
    replacements = peer.home.knowledge.get_many(replacement_ids).values()
    trusted_ids = {node.id for node in filter_trustworthy(peer, replacements)}
    corrected = {
        key for key, edges in edges_by_id.items() if any(edge.id in trusted_ids for edge in edges)
    }
    current = [
        node for node in nodes if beliefs[node.id].state == "current" and node.id not in corrected
    ]
    return tuple(current[:MAX_INSIGHTS])
