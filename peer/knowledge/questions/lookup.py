"""Find the stored insights that match a question."""

from __future__ import annotations

from collections.abc import Collection

from peer.home.local_peer import LocalPeer
from peer.home.text import format_insight_time
from peer.knowledge.insights.curation.caveats import describe_objection
from peer.knowledge.insights.disputes import Disputes
from peer.knowledge.insights.relevance import RelevantInsight, Scope, TextMatches, match_insights
from peer.knowledge.insights.search import MAX_MATCHES
from peer.trust.governance.squads import list_memberships
from soma_protocol.handler import FoundInsight
from soma_protocol.messages import Question

# A match that is probably wrong is worse than no match.
MIN_MATCH_CERTAINTY = 0.5


def list_matching_insights(peer: LocalPeer, question: Question) -> list[FoundInsight]:
    """Return the insights on the subject of the local peer's question, best first."""
    matches = _match_question(peer, question, ())
    best = matches.select_answer()
    ranked = [best] if best else matches.select_background()
    found = (_prepare_quotation(peer, question, insight, ()) for insight in ranked)
    return [*filter(None, found)][:MAX_MATCHES]


def find_matching_insight(
    peer: LocalPeer, question: Question, readers: Collection[str] = ()
) -> FoundInsight | None:
    """Return the insight that passes the relevance gate for a question, or its correction.

    Args:
        peer: The peer whose knowledge and trust are used.
        question: The question.
        readers: The full addresses of the other peers that will see the match; none if the local
            peer asks. They are not sent their own insights, or those that they already know.
    """
    best = _match_question(peer, question, readers).select_answer()
    return _prepare_quotation(peer, question, best, readers) if best else None


def _match_question(peer: LocalPeer, question: Question, readers: Collection[str]) -> TextMatches:
    """Search for a question. One that names no repository may match an insight of any."""
    if question.squad not in (None, *list_memberships(peer, peer.address)):
        return TextMatches()
    squads = [set(list_memberships(peer, address)) for address in readers or [peer.address]]
    scope = Scope(
        question.repository, set.intersection(*squads), any_repository=question.repository is None
    )
    return match_insights(peer, question.text, scope, readers=readers, topics=question.topics)


def _prepare_quotation(
    peer: LocalPeer, question: Question, match: RelevantInsight, readers: Collection[str]
) -> FoundInsight | None:
    insight = match.correction or match
    if insight.belief.opinion.certainty < MIN_MATCH_CERTAINTY:
        return None
    if set(readers).intersection(insight.authors) or question.known_answer in insight.ids:
        return None
    # A quotation would show a copy to a reader from which its source is withheld (KNOW-113).
    if readers and peer.home.nodes.get_sources([insight.node.id]):
        return None
    # A reader's own guards would not recognise a private reason within another peer's answer.
    objections = Disputes(peer, readers).list_objections(
        insight.node, insight.ids, public_only=bool(readers)
    )
    return FoundInsight(
        insight.node.item,
        insight.belief,
        insight.authors,
        format_insight_time(insight.node.at),
        tuple(map(describe_objection, objections)),
    )
