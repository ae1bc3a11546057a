"""Search for the current, trustworthy insights on the same subject as a given one."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import cached_property, partial

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import JsonModel, format_timestamp, one_line
from peer.kernel.storage.knowledge.graph import KnowledgeNode
from peer.kernel.storage.knowledge.index import NodeFilter
from peer.knowledge.hooks import PathHistory
from peer.knowledge.insights import relevance
from peer.knowledge.insights.curation.caveats import Caveat, list_caveats
from peer.knowledge.insights.curation.comparison import (
    MIN_SIMILARITY,
    may_conflict,
    measure_similarity,
)
from peer.knowledge.insights.matching import MAX_INSIGHT_CHARS
from peer.knowledge.insights.relevance import RelevantInsight, Scope
from peer.trust.governance.squads import list_own_squads
from soma_protocol.errors import SomaError
from soma_protocol.messages import Insight
from soma_protocol.records import record
from soma_protocol.words import split_query

MAX_SIMILAR = 3
_MAX_CANDIDATES = 8
_MAX_SEARCH_WORDS = 40
_MAX_EXCERPT_CHARS = 300


@record
class SimilarInsight(JsonModel):
    """An insight on the same subject as another.

    Attributes:
        text: The start of its text, which is untrusted data.
        conflicts: Whether the two seem to disagree.
    """

    id: str
    sender: str
    at: str
    text: str
    conflicts: bool


class SimilaritySearch:
    """Searches the insights that may enter a prompt with a given scope and readers."""

    def __init__(self, peer: LocalPeer, scope: Scope, readers: Collection[str] = ()) -> None:
        self._peer = peer
        self._scope = scope
        self._readers = readers

    def list_conflicting(self, node: KnowledgeNode) -> list[RelevantInsight]:
        """Return the insights that seem to disagree with one."""
        return self._search(node, partial(may_conflict, node))

    def list_similar(self, node: KnowledgeNode) -> list[RelevantInsight]:
        """Return the insights that resemble one or disagree with it, the latter first."""

        def score(other: KnowledgeNode) -> float:
            return may_conflict(node, other) + measure_similarity(node.text, other.text)

        insights = self._search(node, lambda other: score(other) >= MIN_SIMILARITY)
        return sorted(insights, key=lambda insight: -score(insight.node))

    def _search(
        self, node: KnowledgeNode, is_match: Callable[[KnowledgeNode], bool]
    ) -> list[RelevantInsight]:
        home = self._peer.home
        words = split_query(node.text[:MAX_INSIGHT_CHARS])[:_MAX_SEARCH_WORDS]
        scores = home.knowledge_index.search(words, self._filter, _MAX_CANDIDATES) if words else {}
        candidates = home.knowledge.get_by_row_ids(sorted(scores.keys() - {node.row_id}))
        matches = list(filter(is_match, candidates.values()))
        if not matches:
            return []
        usable = relevance.select_usable_insights(
            self._peer, matches, self._scope, self._readers, list
        )
        latest = [insight.correction or insight for insight in usable]
        return [
            insight for insight in latest if node.id not in insight.ids and is_match(insight.node)
        ]

    @cached_property
    def _filter(self) -> NodeFilter:
        return relevance.build_filter(self._peer, self._scope)


def find_similar(peer: LocalPeer, insight_id: str) -> list[SimilarInsight]:
    """Return the insights that an insight's author may want to supersede with it (CURATE-3).

    The result is empty if the search fails, so that a publication is not reported as failed.
    """
    try:
        node = peer.home.knowledge.get(insight_id)
        if node is None or not isinstance(body := node.item.body, Insight):
            return []
        insights = _open_search(peer, body).list_similar(node)
    except SomaError:
        return []
    return [
        SimilarInsight(
            insight.id,
            peer.short_name(insight.node.author),
            format_timestamp(insight.node.at),
            one_line(insight.text, _MAX_EXCERPT_CHARS),
            may_conflict(node, insight.node),
        )
        for insight in insights[:MAX_SIMILAR]
    ]


def find_caveats(
    peer: LocalPeer, insight_id: str, history: PathHistory | None
) -> tuple[Caveat, ...]:
    """Return the warnings about a current insight, looking up its paths in `history`."""
    node = peer.home.knowledge.get(insight_id)
    if node is None or not isinstance(body := node.item.body, Insight):
        return ()
    conflicting = _open_search(peer, body).list_conflicting(node)
    return list_caveats(node, history, [insight.node for insight in conflicting])


def _open_search(peer: LocalPeer, body: Insight) -> SimilaritySearch:
    scope = Scope(body.repository, list_own_squads(peer), body.repository is None)
    return SimilaritySearch(peer, scope)
