"""Search a region's knowledge for the questions that have come up a link (LINK-121).

A question is searched when the level above reports on it. Its words are then stored with weights,
so that a new insight finds the few questions whose matches it could change. Only those are searched
again, however many are open.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from peer.home.storage.nodes import KnowledgeNode, extract_index_text
from peer.knowledge.gossip.link import Link
from peer.knowledge.insights.beliefs import SearchHit, VisibilityFilter
from peer.knowledge.insights.candidates import compute_rarity, compute_saturation
from peer.knowledge.insights.ranking import MIN_SHARE_OF_BEST
from peer.knowledge.insights.relevance import shorten_query
from peer.knowledge.insights.search import rank_insights, rank_offers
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
from soma_protocol.relay import cluster_of
from soma_protocol.reputation import RANK_OFFSET
from soma_protocol.words import split_query

_MIN_ALTERNATIVE_SHARE = 1 / 3  # Of the question's words in the best match.


class RegionMatches(NamedTuple):
    """The result of a search for one question.

    Attributes:
        nodes: The best insights, the best offer to answer, and the offers of those insights'
            authors.
        weights: The weight of each stem of the question, and of each match's id. An item whose
            words and references weigh 1 or more may change the result.
    """

    nodes: list[KnowledgeNode]
    weights: dict[str, float]


def find_matches(link: Link, question: KnowledgeNode, keep: VisibilityFilter) -> RegionMatches:
    """Search the source cluster for a question, among the insights that `keep` returns."""
    hits = rank_insights(link.remote, question.text, keep=keep, limit=limits.question_matches_max)
    free_share = MIN_SHARE_OF_BEST if len(hits) < limits.question_matches_max else 1
    if _is_dominated(question, hits):
        free_share = _MIN_ALTERNATIVE_SHARE
        if alternative := _find_alternative(link, question, keep, hits):
            hits = [*hits[: limits.question_matches_max - 1], alternative]
    nodes = [hit.node for hit in hits]
    offers = find_offers(link.remote, [node.author for node in nodes]).values()
    nodes += rank_offers(link.remote, question.text, keep)[:1]
    weights = _weigh_words(link, question, hits, free_share)
    return RegionMatches(nodes + (keep(offers) if offers else []), weights)


def _is_dominated(question: KnowledgeNode, hits: list[SearchHit]) -> bool:
    """Return whether one cluster has all matches, and fills the places or repeats the question."""
    return len({cluster_of(hit.node.author) for hit in hits}) == 1 and (
        len(hits) == limits.question_matches_max
        or {*hits[0].words}.issuperset(split_query(shorten_query(question.text)))
    )


def _find_alternative(
    link: Link, question: KnowledgeNode, keep: VisibilityFilter, hits: list[SearchHit]
) -> SearchHit | None:
    """Return the best match of another cluster, or else of a second author (LINK-125).

    Agents' ratings stay in their cluster, so a bridge never learns that a match was stuffed.
    """
    best = hits[0]
    min_words = max(2, _MIN_ALTERNATIVE_SHARE * len(best.words))

    def search_without(excluded: str) -> SearchHit | None:
        def keep_others(nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
            return keep(
                node for node in nodes if excluded not in (node.author, cluster_of(node.author))
            )

        others = rank_insights(link.remote, question.text, keep=keep_others)
        return next((hit for hit in others if len(hit.words) >= min_words), None)

    if len(best.words) < min_words:
        return None
    alternative = search_without(cluster_of(best.node.author))
    has_one_author = all(hit.node.author == best.node.author for hit in hits)
    return alternative or (search_without(best.node.author) if has_one_author else None)


def _weigh_words(
    link: Link, question: KnowledgeNode, matches: list[SearchHit], free_share: float
) -> dict[str, float]:
    """Weigh a question's stems by their inverse document frequency, relative to its matches.

    A new insight can take a place with the last match's rank, or `free_share` of the first one's.
    """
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
    ranks.append(free_share * max(ranks, default=0))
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
