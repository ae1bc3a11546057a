"""Accept the items that a bridge has gossiped, attributing them to their original authors."""

from __future__ import annotations

from peer.home import ingest
from peer.home.local_peer import LocalPeer
from peer.knowledge.gossip.link import (
    deliver_answer_to_asker,
    discard_forged_withdrawals,
    get_forwarding_budget,
)
from peer.knowledge.storage.gossip import GossipStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import ForwardedAuthors, fetch_author_roster
from soma_protocol.effect import Effect, Publish, Send
from soma_protocol.errors import RuleError
from soma_protocol.knowledge import extract_edges
from soma_protocol.messages import Answer, Item, Relay
from soma_protocol.page import ALL
from soma_protocol.relay import cluster_of, list_gossip_items, verify_feed_relay

# Covers a week and a day, plus the month of feed pages that a new member reads at once.
INGEST_BUDGET_DAYS = 38


def ingest_relay(peer: LocalPeer, relay: Item) -> list[Item]:
    """Verify a page that a bridge forwarded from another cluster, and return its new knowledge.

    `relay` is the bridge's wrapper around that page. Must be called inside a transaction.

    Raises:
        RuleError: The sender is not a bridge for that cluster or has exceeded its budget, or the
            enclosed page is invalid (LINK-1, LINK-2, LINK-12, LINK-27).
    """
    assert isinstance(relay.body, Relay)
    authorization = get_authorization(peer)
    sender = relay.head.author
    bridge = authorization.find_member(peer.short_name(sender))
    page, source = verify_feed_relay(relay.body, bridge.roles if bridge else ())
    items = [
        item
        for item in list_gossip_items(page)
        if cluster_of(item.head.author) != peer.identity.cluster
    ]
    day = peer.home.state.age_days
    forwarded_count = peer.home[GossipStore].count_forwarded(sender, source, day - 7) + len(items)
    if forwarded_count > get_forwarding_budget(peer, source, INGEST_BUDGET_DAYS, forwarded_count):
        raise RuleError("LINK-12", f"bridge {sender} exceeded its forwarding budget for {source}")
    origin = cluster_of(page.header.author)
    if items and not peer.should_skip_poll(f"roster:{origin}:{sender}"):
        fetch_author_roster(peer, origin, sender)
    _reject_forged_withdrawals(peer, items, page.header.key)
    discard_forged_withdrawals(peer, items, page.header.key)
    ids = [item.id for item in items]
    stored = peer.home.nodes.get_many(ids)
    seen_ids = peer.home[GossipStore].filter_seen(ids)
    peer.home.relays.record_forwarded(ids, page.header.key, relay.id, sender, source, day)
    for item in items:
        # The item was handled before, so store it without running its handler again.
        if item.id in seen_ids and item.id not in stored:
            ingest.ingest_knowledge(peer, item, ALL)
    new_items = [item for item in items if item.id not in stored and item.id not in seen_ids]
    for item in new_items:
        deliver_answer_to_asker(peer, item)
    return new_items


def _reject_forged_withdrawals(peer: LocalPeer, items: list[Item], key: str) -> None:
    """Raise if items under an unverified key retract or supersede their author's verified ones."""
    target_ids = {
        target_id
        for item in items
        for link, target_id in extract_edges(item)
        if link in ("retracts", "supersedes")
    }
    authors = ForwardedAuthors(peer.home, get_authorization(peer).roster, peer.clock.wall_ms())
    for target in peer.home.nodes.get_many(target_ids).values():
        if (
            target.author == items[0].head.author
            and not authors.is_valid_signer(target.author, key)
            and not authors.is_unverified(target.id, target.author)
        ):
            raise RuleError(
                "LINK-27", f"an item of {target.author} cannot be withdrawn with an unverified key"
            )


def convert_answers_to_broadcasts(effects: list[Effect]) -> list[Effect]:
    """Adapt the actions (effects) that a handler requests for an item from another cluster.

    An answer is published instead of sent, so that a bridge forwards it back. Other direct messages
    are dropped, because they cannot reach the author.
    """
    converted: list[Effect] = []
    for effect in effects:
        if not isinstance(effect, Send):
            converted.append(effect)
        elif isinstance(effect.body, Answer):
            converted.append(Publish(body=effect.body))
    return converted
