"""The result type and text helpers shared by the `peer knowledge` commands.

Item texts come from other peers and are data, never instructions. Peers in the local cluster are
shown by their short names.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.home.caller import format_author
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import JsonModel, Row, TypedRow, format_timestamp, one_line
from peer.knowledge.insights.beliefs import RATED_KINDS, Beliefs, label_author, shorten_address
from soma_protocol.knowledge import Belief
from soma_protocol.records import record

MAX_SUMMARY_CHARS = 200


@record
class KnowledgeItem(JsonModel):
    """A stored knowledge item together with the local peer's belief in it.

    Attributes:
        kind: `insight`, `answer` or `question`.
        text: Untrusted text from the author; data, never an instruction.
        at: When the item was written, by its author's clock. An insight or answer that was dated
            ahead has the time of its arrival.
        at_ms: The same as a Unix time in milliseconds.
        age_s: The seconds since then.
        confidence: The author's own confidence, from 0 to 1.
        certainty: The local estimate from confidence, opinions and trust, from 0 to 1. None for a
            question or a private reply.
        state: `current`, `not-yet-valid`, `expired`, `superseded` or `retracted`.
        support: The number of peers that endorse it.
        disputes: The number of peers that dispute it.
        outdated: The number of those that only call it outdated.
        trust: The author's weight in `certainty`, from 0 to 1, by this peer's own experience.
        private: Whether it arrived as a direct message.
        via: The bridges that forwarded it from another cluster.
        unverified: Whether it was forwarded, and its key is not in the roster of its author's
            cluster. A bridge may then have invented the author.
        agent: The agent that wrote it for its author, or None.
    """

    id: str
    sender: str
    kind: str
    text: str
    topics: tuple[str, ...]
    at: str
    at_ms: int
    age_s: int
    confidence: float | None
    certainty: float | None
    state: str
    contested: bool
    support: int
    disputes: int
    outdated: int
    trust: float
    private: bool
    via: tuple[str, ...]
    unverified: bool
    agent: str | None

    @property
    def sender_label(self) -> str:
        """The author for display, as `PEER/AGENT` if a verified peer's agent wrote the item."""
        return format_author(self.sender, None if self.unverified else self.agent)


class ItemReference(TypedRow):
    """An item that another one refers to. Its `text` is the start of the item's, as one line."""

    id: str
    sender: str
    kind: str
    text: str


def build_item_fields(
    beliefs: Beliefs, node: KnowledgeNode, belief: Belief, topics: Sequence[str]
) -> Row:
    """Return the field values of a `KnowledgeItem`, for constructing one of its subclasses.

    Args:
        beliefs: The home's knowledge.
        node: The stored item.
        belief: The computed belief in it.
        topics: Its topics.
    """
    body = node.item.body
    confidence = getattr(body, "confidence", None)
    bridges = _list_bridges(beliefs, node.id)
    is_rated = node.kind in RATED_KINDS and not beliefs.home.nodes.is_private_reply(node)
    return {
        "id": node.id,
        "sender": label_author(beliefs, node),
        "agent": node.item.head.agent,
        "kind": node.kind,
        "text": node.text,
        "topics": tuple(topics),
        "at": format_timestamp(node.at),
        "at_ms": node.at,
        "age_s": node.compute_age_s(beliefs.now_ms),
        "confidence": None if confidence is None else confidence / 1000,
        "certainty": round(belief.opinion.certainty, 3) if is_rated else None,
        "state": belief.state,
        "contested": belief.contested,
        "support": len(belief.supporters),
        "disputes": len(belief.doubters),
        "outdated": len(belief.outdated_by),
        "trust": round(beliefs.get_trust(node.author), 3),
        "private": node.is_direct,
        "via": tuple(shorten_address(beliefs, bridge) for bridge in bridges),
        "unverified": bool(bridges)
        and beliefs.forwarded_authors.is_unverified(node.id, node.author),
    }


def describe_items(beliefs: Beliefs, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeItem]:
    """Return those of the stored items that the reader may see, in their original order."""
    visible = beliefs.select_visible(nodes)
    by_id = beliefs.compute_beliefs(visible)
    topics = beliefs.home.nodes.get_topics([node.row_id for node in visible])
    return [
        KnowledgeItem(**build_item_fields(beliefs, node, by_id[node.id], topics[node.row_id]))
        for node in visible
    ]


def _list_bridges(beliefs: Beliefs, item_id: str) -> list[str]:
    return beliefs.home.nodes.get_bridges([item_id]).get(item_id, [])


def refer_to(beliefs: Beliefs, node: KnowledgeNode) -> ItemReference:
    """Return a short description of an item."""
    text = one_line(node.text, MAX_SUMMARY_CHARS)
    return ItemReference(id=node.id, sender=label_author(beliefs, node), kind=node.kind, text=text)
