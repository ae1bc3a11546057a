"""The edges of the knowledge graph, and the belief in an insight that follows from them.

Items are the nodes of a peer's knowledge graph, and their references to other items, topics and
authors are its edges. The graph depends only on the set of items, not on their order or repetition.

Each author has at most one stance on an insight, and none if it both supports and disputes it. Only
an insight's author can retract or supersede it. If another peer supersedes it, that counts as a
dispute. A dispute that calls an insight outdated takes the place of its author's support. It has a
second edge, `outdates`, which remains if its body is erased.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Literal

from soma_protocol.messages import (
    Answer,
    Dispute,
    Endorsement,
    Insight,
    Item,
    Question,
    Retraction,
)
from soma_protocol.opinion import Opinion, discount_stance, fuse_opinions
from soma_protocol.records import record
from soma_protocol.words import STOP_WORDS

EdgeKind = Literal[
    "supports", "refutes", "answers", "supersedes", "derived-from", "retracts", "outdates"
]
InsightState = Literal["current", "not-yet-valid", "expired", "superseded", "retracted"]

OPINION_EDGES: tuple[EdgeKind, ...] = ("supports", "refutes", "supersedes", "retracts")
EDGE_KINDS: tuple[EdgeKind, ...] = (*OPINION_EDGES, "answers", "derived-from")

# Each kana and Han character counts as a word.
_CJK_CHARACTER = (
    "([\u3040-\u30ff\u3400-\u9fff\uf900-\ufaff\U00020000-\U0003ffff])"  # Slow to compile.
)

# The sort order of insight states in results; lower comes first.
STATE_RANK: dict[InsightState, int] = {
    "current": 0,
    "not-yet-valid": 1,
    "expired": 2,
    "superseded": 3,
    "retracted": 4,
}


@record
class IncomingEdge:
    """A link in the knowledge graph from a message to an insight, such as an endorsement.

    It holds the kind of link (`link`), and the referring message's author and id. `is_outdated`
    marks a dispute that only says that the fact has changed.
    """

    link: EdgeKind
    author: str
    id: str
    is_outdated: bool = False


@record
class Belief:
    """The local peer's assessment of an insight.

    Attributes:
        opinion: The combined evidence for and against the insight.
        state: Whether it is current, not yet valid, expired, superseded or retracted.
        supporters: The peers that endorse it, sorted.
        doubters: The peers that dispute it, sorted.
        outdated_by: Those of them that only call it outdated, sorted.
    """

    opinion: Opinion
    state: InsightState
    supporters: tuple[str, ...] = ()
    doubters: tuple[str, ...] = ()
    outdated_by: tuple[str, ...] = ()

    @property
    def contested(self) -> bool:
        """Whether any other peer disputes the insight."""
        return bool(self.doubters)

    @property
    def rank(self) -> tuple[int, float]:
        """The sort key for results: current insights first, then the best supported."""
        return STATE_RANK[self.state], -self.opinion.weight


def extract_edges(item: Item) -> tuple[tuple[EdgeKind, str], ...]:
    """Return a message's references to other messages, as unique (link kind, item id) pairs."""
    body = item.body
    reply_to = item.head.re
    edges: list[tuple[EdgeKind, str | None]] = []
    match body:
        case Endorsement():
            edges = [("supports", reply_to)]
        case Dispute():
            edges = [("refutes", reply_to), ("outdates", reply_to if body.is_outdated else None)]
        case Retraction():
            edges = [("retracts", reply_to)]
        case Answer():
            edges = [("answers", reply_to), *(("derived-from", target) for target in body.insights)]
        case Insight():
            edges = [("supersedes", target) for target in body.supersedes]
            edges += [("derived-from", target) for target in body.derived_from]
    return tuple(
        dict.fromkeys((kind, target) for kind, target in edges if target and target != item.id)
    )


def extract_topics(item: Item) -> tuple[str, ...]:
    """Return an item's topics without duplicates."""
    body = item.body
    topics = body.topics if isinstance(body, Insight | Question) else ()
    return tuple(dict.fromkeys(topics))


def extract_keywords(text: str) -> frozenset[str]:
    """Return a text's case-folded search keywords, without stop words.

    Words of one or two letters are dropped unless they are abbreviations (CI, v2) or not ASCII.
    """
    words = "".join(char if char.isalnum() else " " for char in separate_cjk(text)).split()
    significant = (
        word for word in words if len(word) > 2 or _is_abbreviation(word) or not word.isascii()
    )
    return frozenset(word.casefold() for word in significant) - STOP_WORDS


def _is_abbreviation(word: str) -> bool:
    return (len(word) > 1 and word.isupper()) or any(char.isdigit() for char in word)


def separate_cjk(text: str) -> str:
    """Put spaces around each kana and Han character, so that it is indexed as a word."""
    return text if text.isascii() else re.sub(_CJK_CHARACTER, r" \1 ", text)


def compute_belief(
    insight: Item, edges: Iterable[IncomingEdge], trust: Callable[[str], float], now_ms: int
) -> Belief:
    """Combine an insight's endorsements and disputes, weighted by trust, into a belief.

    Args:
        insight: An insight or an answer.
        edges: The references to it, without those that their authors retracted.
        trust: Returns the trust in an author, from 0 to 1.
        now_ms: The current time in milliseconds since the Unix epoch.
    """
    author = insight.head.author
    all_edges = list(edges)
    supporters = {edge.author for edge in all_edges if edge.link == "supports"} - {author}
    doubters = {edge.author for edge in all_edges if edge.link in ("refutes", "supersedes")} - {
        author
    }
    outdated_by = {edge.author for edge in all_edges if edge.is_outdated} - {author}
    supporters -= outdated_by
    inconsistent = supporters & doubters
    supporters -= inconsistent
    doubters -= inconsistent
    stance = insight.body.confidence / 1000 if isinstance(insight.body, Insight) else 1.0
    opinion = fuse_opinions(
        [
            discount_stance(stance, trust(author)),
            *(discount_stance(1.0, trust(address)) for address in supporters),
            *(discount_stance(0.0, trust(address)) for address in doubters),
        ]
    )
    author_edges = {edge.link for edge in all_edges if edge.author == author}
    return Belief(
        opinion,
        _insight_state(insight, author_edges, now_ms),
        tuple(sorted(supporters)),
        tuple(sorted(doubters)),
        tuple(sorted(outdated_by)),
    )


def _insight_state(insight: Item, author_edges: set[EdgeKind], now_ms: int) -> InsightState:
    if "retracts" in author_edges:
        return "retracted"
    if "supersedes" in author_edges:
        return "superseded"
    if isinstance(insight.body, Insight):
        if insight.body.valid_until is not None and now_ms >= insight.body.valid_until:
            return "expired"
        if insight.body.valid_from is not None and now_ms < insight.body.valid_from:
            return "not-yet-valid"
    return "current"
