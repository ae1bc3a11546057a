"""What its author erased is taken back wherever I carried it."""

from __future__ import annotations

from peer.gossip.link import Link, has_body
from soma_protocol import limits
from soma_protocol.messages import Erasure


def forward_erasures(link: Link) -> int:
    """What its author erased over there I take back here, and bring the rest of its page anew.

    Returns how many relays that were.
    """
    home = link.peer.home
    name = f"link-erased:{link.source}"
    today = link.remote.home.state.age_days
    gone = set(link.remote.home.erasures.list_erased_since(min(home.state.get_int(name), today)))
    gone -= {n.id for n in link.remote.home.knowledge.get_many(gone).values() if has_body(n)}
    relays = home.relays.find_relays(gone, link.peer.address) if gone else []
    if relays or home.state.get_int(name) != today:
        rest = {id_ for relay in relays for id_ in home.relays.list_relay_items(relay)} - gone
        bundles, _ = link.build_relays(link.remote.home.knowledge.get_many(rest).values())
        hashes = [digest for one in relays if (digest := home.erasures.get_item_hash(one))]
        with home.transaction():
            for at in range(0, len(hashes), limits.erased_max):
                part = tuple(hashes[at : at + limits.erased_max])
                erasure = link.compose(Erasure(items=part))
                link.publish(bundles, [erasure] if erasure else [])
                bundles = []
            home.erasures.erase(link.peer.address, hashes, home.state.age_days, is_local=True)
            home.state.put(name, today)
    return len(relays)
