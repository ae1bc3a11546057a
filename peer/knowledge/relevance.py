"""Select the insights that are relevant to a question, a prompt or a task.

`find_relevant_insights` is the only relevance decision. It serves automatic answers, `peer ask`,
task prompts, the brain and the prompt hook, and it applies these steps in order:

1. Full-text search proposes current, unmuted insights within the scope.
2. Insights that the readers may not see, or that are not trustworthy, are removed.
3. Equal texts become one result, and so do an insight and its correction.
4. The gate in `peer.knowledge.gate` keeps the results that match well enough, which is often none.

The prompt hook imports this module, so it must not load pydantic, click or numpy.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from peer.core.context import Context
from peer.governance.muting import filter_unmuted, list_muted
from peer.knowledge import gate
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.trust import filter_trustworthy
from peer.knowledge.visibility import filter_visible
from peer.storage.knowledge import KnowledgeNode
from peer.storage.knowledge_index import NodeFilter
from peer.storage.tokenizer import stem_words
from soma_protocol.knowledge import Belief
from soma_protocol.messages import Insight
from soma_protocol.records import record, replace
from soma_protocol.words import split_words

MAX_CANDIDATES = 40
MAX_SUPPORTED_CANDIDATES = 100


@record
class Scope:
    """The repository and squads whose insights apply. Insights without a scope always apply.

    Attributes:
        repository: The identifier of the current repository, if there is one.
        squads: The names of the reader's squads.
        any_repository: Whether the insights of all repositories apply.
    """

    repository: str | None = None
    squads: Collection[str] = ()
    any_repository: bool = False

    def includes(self, insight: Insight) -> bool:
        """Return whether an insight applies within this scope."""
        in_repository = self.any_repository or insight.repository in (None, self.repository)
        return in_repository and (insight.squad is None or insight.squad in self.squads)


@record
class RelevantInsight:
    """A trustworthy insight that may be shown to an agent or sent as an answer.

    Attributes:
        node: The stored item. Of several equal texts, it is the best supported one.
        belief: The local peer's belief in it.
        authors: The full addresses of all peers that published this text, the node's author first.
        ids: The ids of all items with this text, the node's id first.
        via: The full addresses of the bridges that forwarded it from another cluster.
        topics: Its topics.
        repository: The repository that it applies to, or None for all.
        squad: The squad that it applies to, or None for all.
        correction: A trusted peer's undisputed replacement, which must be shown first.
    """

    node: KnowledgeNode
    belief: Belief
    authors: tuple[str, ...]
    ids: tuple[str, ...]
    via: tuple[str, ...]
    topics: tuple[str, ...]
    repository: str | None
    squad: str | None
    correction: RelevantInsight | None = None

    @property
    def id(self) -> str:
        """The item's id."""
        return self.node.id

    @property
    def text(self) -> str:
        """The insight's text, which is untrusted data."""
        return _get_body(self.node).text


def find_relevant_insights(
    peer: Context,
    text: str,
    scope: Scope,
    *,
    readers: Collection[str] = (),
    topics: Sequence[str] = (),
    limit: int = 1,
    as_answer: bool = False,
    semantic: bool = True,
) -> list[RelevantInsight]:
    """Return the insights that are relevant to a text, best first. Usually there are none.

    Args:
        peer: The peer whose knowledge and trust are used.
        text: A question, prompt or task description of any length.
        scope: The repository and squads whose insights apply.
        readers: The full addresses of the other peers that will see the result.
        topics: Topics that favour an insight among relevant ones. They never make it relevant.
        limit: The maximum number of results.
        as_answer: Whether an insight must answer the text, rather than be useful background.
        semantic: Whether to use the embedding model if it is installed.
    """
    query = gate.build_query(peer.home.knowledge_index, text)
    row_ids = peer.home.knowledge_index.search(
        query.search_words, _build_filter(peer, scope), MAX_CANDIDATES
    )
    nodes = peer.home.knowledge.get_by_row_ids(row_ids).values()
    insights = _build_results(peer, nodes, scope, readers)
    candidates = [
        gate.Candidate(insight.text, on_topic=not set(topics).isdisjoint(insight.topics))
        for insight in insights
    ]
    passing = gate.select_relevant(query, candidates, as_answer=as_answer)
    return _drop_repeated_corrections([insights[position] for position in passing])[:limit]


def list_best_supported_insights(
    peer: Context, scope: Scope, limit: int, *, readers: Collection[str] = ()
) -> list[RelevantInsight]:
    """Return the trustworthy insights with the most support, for use when there is no query.

    Among equally endorsed insights, those of the scope's repository come first.

    Args:
        peer: The peer whose knowledge and trust are used.
        scope: The repository and squads whose insights apply.
        limit: The maximum number of results.
        readers: The full addresses of the other peers that will see the result.
    """
    row_ids = peer.home.knowledge_index.list_supported_and_newest(
        _build_filter(peer, scope), max(limit, MAX_SUPPORTED_CANDIDATES)
    )
    nodes = peer.home.knowledge.get_by_row_ids(row_ids).values()
    insights = _build_results(peer, nodes, scope, readers)
    insights.sort(
        key=lambda insight: (
            len(insight.belief.doubters) - len({*insight.belief.supporters, *insight.authors}),
            insight.repository is None or insight.repository != scope.repository,
        )
    )
    return _drop_repeated_corrections(insights)[:limit]


def extract_content_words(text: str) -> frozenset[str]:
    """Return the stems of a text's words, without stop words.

    Question words and negations are stop words, so "Who deploys?" equals "When do we deploy?".
    """
    return frozenset(stem_words(word.text for word in split_words(text)).values())


def _build_filter(peer: Context, scope: Scope) -> NodeFilter:
    """Return the filter that keeps inapplicable insights from filling the pool of candidates."""
    node_filter = NodeFilter(kinds=(Insight.kind,), public=True, muted=list_muted(peer.home))
    node_filter.exclude_withdrawn()
    node_filter.restrict_scope("squad", scope.squads)
    if not scope.any_repository:
        node_filter.restrict_scope("repository", [scope.repository] if scope.repository else [])
    return node_filter


def _build_results(
    peer: Context, nodes: Iterable[KnowledgeNode], scope: Scope, readers: Collection[str]
) -> list[RelevantInsight]:
    """Return the usable insights with their corrections, the best supported first."""
    insights = _select_usable(peer, nodes, scope, readers)
    knowledge = peer.home.knowledge
    edges_by_id = knowledge.get_incoming_links(
        [item_id for insight in insights for item_id in insight.ids], ("supersedes",)
    )
    if not edges_by_id:
        return insights
    replacements = knowledge.get_many({edge.id for edges in edges_by_id.values() for edge in edges})
    corrections = [
        correction
        for correction in _select_usable(peer, replacements.values(), scope, readers)
        if not correction.belief.contested
    ]
    results = []
    for insight in insights:
        ids = {edge.id for item_id in insight.ids for edge in edges_by_id.get(item_id, ())}
        applicable = (
            correction
            for correction in corrections
            if ids.intersection(correction.ids) and correction.text != insight.text
        )
        results.append(replace(insight, correction=next(applicable, None)))
    return results


def _select_usable(
    peer: Context, nodes: Iterable[KnowledgeNode], scope: Scope, readers: Collection[str]
) -> list[RelevantInsight]:
    """Return one result for each current, visible and trustworthy text, best supported first."""
    in_scope = [node for node in nodes if scope.includes(_get_body(node))]
    visible = filter_visible(peer, readers, filter_unmuted(peer.home, in_scope))
    trustworthy = filter_trustworthy(peer, visible) if visible else []
    beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms()).compute_beliefs(trustworthy)
    current = [node for node in trustworthy if beliefs[node.id].state == "current"]
    current.sort(key=lambda node: (beliefs[node.id].rank, -node.timestamp_ms, node.id))
    copies_by_text: dict[str, list[KnowledgeNode]] = {}
    for node in current:
        copies_by_text.setdefault(" ".join(_get_body(node).text.split()), []).append(node)
    topics = peer.home.knowledge.get_topics([node.row_id for node in current])
    bridges = peer.home.knowledge.get_bridges([node.id for node in current])
    return [
        RelevantInsight(
            node=copies[0],
            belief=beliefs[copies[0].id],
            authors=tuple(dict.fromkeys(node.author for node in copies)),
            ids=tuple(node.id for node in copies),
            via=tuple(bridges.get(copies[0].id, ())),
            topics=tuple(topics.get(copies[0].row_id, ())),
            repository=_get_body(copies[0]).repository,
            squad=_get_body(copies[0]).squad,
        )
        for copies in copies_by_text.values()
    ]


def _drop_repeated_corrections(insights: Sequence[RelevantInsight]) -> list[RelevantInsight]:
    """Remove the results that another result already shows as its correction."""
    shown_ids = {insight.correction.id for insight in insights if insight.correction}
    return [insight for insight in insights if shown_ids.isdisjoint(insight.ids)]


def _get_body(node: KnowledgeNode) -> Insight:
    body = node.item.body
    assert isinstance(body, Insight)
    return body
