"""The few claims whose judgement tells most: what is disputed, and of whom least is known."""

from __future__ import annotations

from peer.core.context import Context
from peer.governance.in_force import authorization
from peer.knowledge.beliefs import CLAIM_KINDS, Beliefs
from peer.links.link import other_identity
from peer.storage.knowledge import Node
from protocol.relay import telling

JUDGED_MAX = 3


def worth_judging(peer: Context, most: int = JUDGED_MAX) -> list[Node]:
    """Claims of my cluster that I shall carry soon, and on which I have said nothing.

    Who carries vouches, so its word decides what other clusters hear.
    """
    waiting: set[str] = set()
    for cluster in authorization(peer).carries:
        with other_identity(peer, cluster) as other:
            crossings = other.home.relays.crossings() if other else []
            waiting |= {one.id for source, one in crossings if source == peer.identity.cluster}
    nodes = peer.home.knowledge.many(waiting)
    said = peer.home.knowledge.said_of(list(nodes))
    open_ = [
        node
        for node in nodes.values()
        if node.kind in CLAIM_KINDS
        and node.author != peer.address
        and not any(one.author == peer.address for one in said.get(node.id, ()))
    ]
    known = Beliefs(peer.home, peer.address, peer.clock.wall_ms())

    def order(node: Node) -> tuple[int, float, int]:
        disputes = [
            known.trust(one.author) for one in said.get(node.id, ()) if one.link == "refutes"
        ]
        return *telling(disputes, known.evidence.as_author(node.author)), -node.n

    return sorted(open_, key=order)[:most]
