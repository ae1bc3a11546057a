"""Tell linked clusters whether an agent answers their questions (ASKED-132).

Heartbeats stay in their cluster, so the choice travels as an insight. Askers then send nothing to
the other agents, and do not wait for them.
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
from soma_protocol.messages import Insight, Retraction
from soma_protocol.page import ALL
from soma_protocol.relay import OFFER_TOPIC

_OFFER = Insight(text="This agent answers linked clusters.", topics=(OFFER_TOPIC,))


def update_offer(peer: LocalPeer, *, is_offered: bool) -> None:
    """Publish or retract an agent's offer, unless the charter or the lack of links prevents it."""
    if is_offered and not (exports_insights(peer.home) and list_linked_clusters(peer)):
        return
    body = _OFFER if is_offered else Retraction(reason="")
    if evaluate_policy(peer, body.kind, ALL).verdict != "allowed":
        return
    with peer.home.transaction():
        offer = find_offers(peer, [peer.address]).get(peer.address)
        if is_offered != (offer is not None):
            offer_id = offer.id if offer else None
            item = compose_item(peer, body, ItemOptions(re=offer_id, thread=offer_id, depth=1))
            peer.home.sent.add([item], ALL, peer.clock.wall_ms())
            ingest_knowledge(peer, item, ALL)
        peer.home.state.put_all({state_keys.HAS_OFFER: 1 if is_offered else None})
