"""Gossip erasures to every cluster that received the erased item over a local link."""

from __future__ import annotations

from peer.home.storage import state_keys
from peer.knowledge.gossip.link import Link, has_body
from soma_protocol import limits
from soma_protocol.messages import Erasure


def forward_erasures(link: Link) -> int:
    """Erase this bridge's forwarded copies of items that their author has erased.

    The whole relay (the wrapper that carried the item between clusters) is erased. Its other items
    are published again in new relays.

    Returns:
        The number of relays erased.
    """
    home = link.peer.home
    cursor_key = state_keys.LINK_ERASURE_DAY[link.source]
    today = link.remote.home.state.age_days
    erased_ids = set(
        link.remote.home.erasures.list_erased_since(min(home.state.get(cursor_key), today))
    )
    erased_ids -= {
        node.id
        for node in link.remote.home.knowledge.get_many(erased_ids).values()
        if has_body(node)
    }
    relays = home.relays.find_relays(erased_ids, link.peer.address) if erased_ids else []
    if relays or home.state.get(cursor_key) != today:
        surviving_ids = {
            item_id for relay in relays for item_id in home.relays.list_relay_items(relay)
        } - erased_ids
        nodes = link.remote.home.knowledge.get_many(surviving_ids).values()
        bundles = link.build_relays(node.item for node in nodes if has_body(node))
        hashes = [
            digest for relay_id in relays if (digest := home.erasures.get_item_hash(relay_id))
        ]
        with home.transaction():
            for start in range(0, len(hashes), limits.erased_max):
                batch = tuple(hashes[start : start + limits.erased_max])
                erasure = link.compose(Erasure(items=batch))
                link.publish(bundles, [erasure] if erasure else [])
                bundles = []
            home.erasures.erase(link.peer.address, hashes, home.state.age_days, is_local=True)
            home.state.put(cursor_key, today)
    return len(relays)
