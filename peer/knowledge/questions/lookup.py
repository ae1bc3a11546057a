"""Find the stored insights that answer a question."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage.knowledge.graph import KnowledgeNode
from peer.kernel.storage.knowledge.index import NodeFilter
from peer.knowledge.insights.matching import Match, Matcher
from peer.knowledge.insights.relevance import MAX_CANDIDATES, Scope, find_relevant_insights
from peer.trust.governance.muting import list_muted
from peer.trust.governance.squads import list_own_squads, list_squads_of
from soma_protocol.handler import FoundInsight
from soma_protocol.messages import Insight, Question
from soma_protocol.words import split_query

# An answer that is probably wrong is worse than no answer.
MIN_ANSWER_CERTAINTY = 0.5
# This is below the gate's threshold, because each cluster on a route weighs words differently.
MIN_MATCH_COVERAGE = 0.3
_MAX_MATCHED_CHARS = 1_000


def find_answering_insight(
    peer: LocalPeer, question: Question, readers: Collection[str] = ()
) -> FoundInsight | None:
    """Return the insight that passes the relevance gate for a question, or its correction.

    A question that names no repository may be answered by an insight of any repository.

    Args:
        peer: The peer whose knowledge and trust are used.
        question: The question.
        readers: The full addresses of the other peers that will see the answer; none if the local
            peer asks. They are not sent their own insights, or those that they already know.
    """
    if question.squad not in (None, *list_own_squads(peer)):
        return None
    squads = [set(list_squads_of(peer, address)) for address in readers or [peer.address]]
    scope = Scope(
        question.repository, set.intersection(*squads), any_repository=question.repository is None
    )
    insights = find_relevant_insights(
        peer, question.text, scope, readers=readers, topics=question.topics, as_answer=True
    )
    if not insights:
        return None
    insight = insights[0].correction or insights[0]
    if insight.belief.opinion.certainty < MIN_ANSWER_CERTAINTY:
        return None
    if set(readers).intersection(insight.authors) or question.known_answer in insight.ids:
        return None
    return FoundInsight(insight.node.item, insight.belief, insight.authors)


def match_stored_insights(
    peer: LocalPeer,
    question: KnowledgeNode,
    select: Callable[[Iterable[KnowledgeNode]], list[KnowledgeNode]] = list,
) -> list[tuple[KnowledgeNode, Match]]:
    """Return the published insights that cover much of a question's words, best first.

    Their authors need not be trusted, so the texts must not be quoted or shown to an agent.

    Args:
        peer: The peer whose home is searched.
        question: The stored question.
        select: Removes the unwanted candidates.
    """
    body = question.item.body
    assert isinstance(body, Question)
    text = body.text[:_MAX_MATCHED_CHARS]
    index = peer.home.knowledge_index
    corpus = index.select_corpus(None)
    frequencies = index.count_insights_with(split_query(text), corpus)
    node_filter = NodeFilter(kinds=(Insight.kind,), public=True, muted=list_muted(peer.home))
    node_filter.exclude_withdrawn()
    if body.repository:
        node_filter.restrict_scope("repository", [body.repository])
    row_ids = index.search_insights(frequencies, corpus, node_filter, MAX_CANDIDATES)
    nodes = list(peer.home.knowledge.get_by_row_ids(row_ids).values())
    if not nodes:
        return []
    matches = Matcher(text, frequencies, corpus.size).match([node.text for node in nodes])
    by_id = {node.id: match for node, match in zip(nodes, matches, strict=True)}
    nodes = [node for node in nodes if by_id[node.id].coverage >= MIN_MATCH_COVERAGE]
    nodes.sort(key=lambda node: (-by_id[node.id].score, node.row_id))
    return [(node, by_id[node.id]) for node in select(nodes)] if nodes else []
