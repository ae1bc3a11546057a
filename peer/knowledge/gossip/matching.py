"""Search a region's knowledge for the questions that have come up a link (LINK-121).

A question is searched when the level above reports on it. Its words are then stored with weights,
so that a new insight finds the few questions whose matches it could change. Only those are searched
again, however many are open.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from peer.home.storage.nodes import KnowledgeNode, extract_index_text
from peer.knowledge.gossip.link import Link
from peer.knowledge.insights.beliefs import SearchHit
from peer.knowledge.insights.candidates import compute_rarity, compute_saturation
from peer.knowledge.insights.ranking import MIN_SHARE_OF_BEST
from peer.knowledge.insights.relevance import shorten_query
from peer.knowledge.insights.search import rank_insights
from peer.knowledge.questions.history import find_closed_ids
from peer.knowledge.questions.linked import (
    SEARCHED,
    find_offers,
    find_search_report,
    list_upward_bridges,
)
from peer.knowledge.storage.gossip import GossipStore
from peer.knowledge.storage.index import KnowledgeIndex
from peer.knowledge.storage.tokenizer import stem_words
from soma_protocol import DAY_MS, limits
from soma_protocol.messages import Insight, Item, Research
from soma_protocol.reputation import RANK_OFFSET
from soma_protocol.words import split_query


class RegionMatches(NamedTuple):
    """The result of a search for one question.

    Attributes:
        nodes: The best insights, followed by their authors' offers to answer.
        weights: The weight of each stem of the question, and of each match's id. An item whose
            words and references weigh 1 or more may change the result.
    """

    nodes: list[KnowledgeNode]
    weights: dict[str, float]


def find_matches(
    link: Link,
    question: KnowledgeNode,
    keep: Callable[[Iterable[KnowledgeNode]], list[KnowledgeNode]],
) -> RegionMatches:
    """Search the source cluster for a question, among the insights that `keep` returns."""
    hits = rank_insights(link.remote, question.text, keep=keep, limit=limits.question_matches_max)
    nodes = [hit.node for hit in hits]
    offers = find_offers(link.remote, [node.author for node in nodes]).values()
    return RegionMatches(
        nodes + (keep(offers) if offers else []), _weigh_words(link, question, hits)
    )


def _weigh_words(link: Link, question: KnowledgeNode, matches: list[SearchHit]) -> dict[str, float]:
    """Weigh a question's stems by their inverse document frequency, relative to its matches."""
    index = link.remote.home[KnowledgeIndex]
    index.update()
    stems = stem_words(split_query(shorten_query(question.text)))
    counts = {word: index.count_matches(word) for word in stems}
    size = max([index.count_insights(), *counts.values()])
    rarities = {word: compute_rarity(count, size) for word, count in counts.items()}
    weights = dict.fromkeys(stems.values(), 0.0)
    for word, stem in stems.items():
        weights[stem] += rarities[word]
    ranks = [
        sum(rarities.get(word, 0) for word in hit.words)
        * compute_saturation(len(extract_index_text(hit.node.data).split()))
        * hit.reputation.rank_factor
        for hit in matches
    ]
    if len(matches) < limits.question_matches_max:
        ranks.append(MIN_SHARE_OF_BEST * max(ranks, default=0))  # This takes a free place.
    required = min(ranks) / (RANK_OFFSET + 1)  # For a short text by a perfect author.
    relative = {stem: weight / (required or weight) for stem, weight in weights.items()}
    return relative | {hit.node.id: 1.0 for hit in matches}


def _stem_texts(nodes: list[KnowledgeNode]) -> list[set[str]]:
    """Return the stems in each item."""
    texts = [extract_index_text(node.data).split() for node in nodes]
    stems = stem_words(word for text in texts for word in text)
    return [{stems[word] for word in text} for text in texts]


def list_affected_questions(
    link: Link, news: Iterable[KnowledgeNode], changed_ids: Iterable[str]
) -> list[str]:
    """Return the ids of the searched questions that may have other matches now.

    Args:
        link: A downward link.
        news: Items that are new in its source cluster.
        changed_ids: The ids of items that were rated, replaced or withdrawn there.
    """
    store = link.peer.home[GossipStore]
    if not store.has_searched_questions(link.source):
        return []
    insights = [node for node in news if node.kind == Insight.kind]
    texts = _stem_texts(insights) if insights else []
    return store.match_questions(link.source, [*texts, set(changed_ids)])


def is_open(link: Link, question: KnowledgeNode) -> bool:
    """Return whether a question, as the destination stores it, still needs matches."""
    return is_recent(link, question) and not find_closed_ids(link.peer, [question])


def is_recent(link: Link, question: KnowledgeNode) -> bool:
    """Return whether a question is young enough to be open, by its author's clock."""
    return link.peer.clock.wall_ms() - question.at < limits.question_open_days * DAY_MS


def get_outcome_above(link: Link, question_id: str) -> str:
    """Return the step of the report on the levels above the source, or "" if it is still due."""
    if not list_upward_bridges(link.remote):
        return SEARCHED
    return find_search_report(link.remote, question_id)


def compose_report(link: Link, question: KnowledgeNode, step: str) -> Item | None:
    """Build the report for the member that waits for a search, or None if it has one."""
    depth = question.item.head.depth
    if find_search_report(link.peer, question.id):
        return None
    bridges = link.peer.home.nodes.get_bridges([question.id])[question.id]
    body = Research(step=step, peer=next(iter(bridges), question.author))
    return link.compose(body, re=question.id, thread=question.id, depth=depth + 1)
