"""Tell linked clusters whether an agent answers their questions (ASKED-132).

Heartbeats stay in their cluster, so the choice travels as an insight. Askers then send nothing to
the other agents, and do not wait for them. Its text is the agent's role, so that questions also
find an agent that answers only from its files.
"""

from __future__ import annotations

from peer.bus.mail.exports import list_linked_clusters
from peer.bus.mail.send import ItemOptions, compose_item
from peer.home.agent_facts import exports_insights
from peer.home.ingest import ingest_knowledge
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.knowledge.questions.linked import find_offers
from peer.trust.governance.charter_rules import evaluate_policy
from peer.trust.governance.secret_screening import screen_body
from soma_protocol.messages import Body, Insight, Retraction
from soma_protocol.page import ALL
from soma_protocol.relay import OFFER_TOPIC


def update_offer(peer: LocalPeer, text: str | None) -> None:
    """Replace an agent's offer, unless the charter or the lack of links prevents it.

    Args:
        peer: The agent.
        text: The words by which questions find it, or None to only retract the offer.
    """
    if text and not (exports_insights(peer.home) and list_linked_clusters(peer)):
        return
    with peer.home.transaction():
        changes: list[tuple[Body, str | None]] = []
        if offer := find_offers(peer, [peer.address]).get(peer.address):
            changes.append((Retraction(reason=""), offer.id))
        if text:
            insight = Insight(text=text, topics=(OFFER_TOPIC,))
            changes.append((screen_body(peer, insight, is_automatic=True), None))
        if any(evaluate_policy(peer, body.kind, ALL).verdict != "allowed" for body, _ in changes):
            return
        for body, target_id in changes:
            item = compose_item(peer, body, ItemOptions(re=target_id, thread=target_id, depth=1))
            peer.home.sent.add([item], ALL, peer.clock.wall_ms())
            ingest_knowledge(peer, item, ALL)
        peer.home.state.put(state_keys.OFFER_TEXT, text)
