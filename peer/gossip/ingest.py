"""Taking in what a member of two clusters brought, as the word of who wrote it."""

from __future__ import annotations

from peer.core.context import Context
from peer.gossip.budget import get_forwarding_budget
from peer.governance.authorization import get_authorization
from peer.storage import ingest
from soma_protocol.effect import Effect, Publish, Send
from soma_protocol.errors import RuleError
from soma_protocol.messages import Answer, Item, Relay
from soma_protocol.page import ALL
from soma_protocol.relay import cluster_of, list_knowledge_items, verify_feed_relay

INGEST_BUDGET_DAYS = 38  # a week and a day, and what waits for a newcomer in feeds of a month


def ingest_relay(peer: Context, relay: Item) -> list[Item]:
    """The items in a relay that are new here; inside a transaction.

    RuleError where it does not count: LINK-1, LINK-2, LINK-12, or what the page in it breaks.
    """
    assert isinstance(relay.body, Relay)
    holds = get_authorization(peer)
    by = relay.head.author
    carrier = holds.find_member(peer.short_name(by))
    page, source = verify_feed_relay(relay.body, carrier.roles if carrier else ())
    items = [
        one
        for one in list_knowledge_items(page)
        if cluster_of(one.head.author) != peer.identity.cluster
    ]
    day = peer.home.state.age_days
    brought = peer.home.relays.count_forwarded(by, source, day - 7) + len(items)
    if brought > get_forwarding_budget(holds, source, days=INGEST_BUDGET_DAYS):
        raise RuleError("LINK-12", f"{by} brings more than its part from {source}")
    ids = [one.id for one in items]
    known = peer.home.knowledge.get_many(ids)
    were_here = peer.home.relays.filter_seen(ids)
    peer.home.relays.record_forwarded(ids, page.header.key, relay.id, by, source, day)
    for one in items:
        if one.id in were_here and one.id not in known:  # it is back, and was answered before
            ingest.ingest_knowledge(peer, one, ALL)
    new = [one for one in items if one.id not in known and one.id not in were_here]
    for one in new:
        if isinstance(one.body, Answer) and one.head.re and peer.home.sent.is_local(one.head.re):
            peer.home.received.add_answer(one, peer.address, peer.clock.wall_ms())
    return new


def convert_answers_to_broadcasts(effects: list[Effect]) -> list[Effect]:
    """What follows from an item of another cluster: an answer is published, and carried back.

    Nothing else can reach its author.
    """
    return [
        Publish(body=effect.body)
        if isinstance(effect, Send) and isinstance(effect.body, Answer)
        else effect
        for effect in effects
        if not isinstance(effect, Send) or isinstance(effect.body, Answer)
    ]
