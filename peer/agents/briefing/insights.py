"""Select the insights of a turn's briefing.

The insights that match the turn's subjects come first, and then the team's that are new since the
last successful turn. A linked cluster's insight has to match (RECALL-105). The reserved matches
lead, so that strangers cannot use up the bytes (RECALL-102).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, zip_longest

from peer.agents.briefing.models import TurnInsight
from peer.home.agent_facts import load_turn_origin
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import one_line
from peer.knowledge.hooks import MAX_SHOWN_CHARS, open_similarity
from peer.knowledge.insights import relevance
from peer.knowledge.insights.ranking import normalise_text
from peer.knowledge.insights.search import InsightSearch, select_matches
from peer.knowledge.insights.trust import record_linked_input
from peer.knowledge.insights.visibility import is_external
from peer.knowledge.settings import MEMORY
from peer.knowledge.storage.graph import KnowledgeStore
from peer.knowledge.storage.index import KnowledgeIndex

MAX_INSIGHT_BYTES = 2_000
MAX_SUBJECTS = 10
_ORIGIN_BYTES = 40  # The share of the id and the author in an insight's line.
_SCANNED_INSIGHTS = 200


def select_insights(peer: LocalPeer, subjects: Sequence[str]) -> tuple[list[TurnInsight], int]:
    """Return the rows of `TurnBriefing.insights`, and the number of insights that did not fit.

    Args:
        peer: The agent.
        subjects: The texts that the turn is about, such as its messages.
    """
    knowledge = peer.home[KnowledgeStore]
    newest_row_id = knowledge.get_newest_row_id()
    finder = _InsightFinder(peer)
    has_insights = knowledge.count_insights(0, newest_row_id)
    is_enabled = peer.settings[MEMORY].shows_insights and has_insights
    nodes = finder.list_candidates(subjects) if is_enabled else []
    rows = []
    free_bytes = MAX_INSIGHT_BYTES
    for node in sorted(nodes, key=lambda node: node.id not in finder.best_team_ids):
        text = one_line(node.text, MAX_SHOWN_CHARS)
        if len(text.encode()) <= free_bytes:
            free_bytes -= len(text.encode()) + _ORIGIN_BYTES
            author = node.format_author(peer.short_name(node.author))
            score = None
            if is_external(peer, node.author):
                score = round(finder.beliefs.get_reputation(node.author).expectation, 2)
            rows.append(
                TurnInsight(
                    id=node.id,
                    sender=author,
                    text=text,
                    age_s=node.compute_age_s(peer.clock.wall_ms()),
                    score=score,
                )
            )
    places = {node.id: place for place, node in enumerate(nodes)}
    rows.sort(key=lambda row: places[row.id])
    with peer.home.transaction(durable=False):
        record_linked_input(peer, nodes)
        if is_enabled and not load_turn_origin(peer.home).is_confined:  # It has missed some.
            peer.home.state.put(state_keys.BRIEFED_ROW_ID, newest_row_id)
    return rows, len(nodes) - len(rows)


class _InsightFinder:
    """Lists the current insights that an agent may be shown, best first."""

    def __init__(self, peer: LocalPeer) -> None:
        self._peer = peer
        self._search = InsightSearch(peer, similarity=open_similarity(peer))
        self.beliefs = self._search.beliefs
        self.best_team_ids = set[str]()  # They get their bytes before any linked insight.

    def list_candidates(self, subjects: Sequence[str]) -> list[KnowledgeNode]:
        """Return the insights for a briefing."""
        peer = self._peer
        peer.home[KnowledgeIndex].update(peer.progress)
        rankings = [*map(self._search.rank, [*filter(None, subjects)][:MAX_SUBJECTS])]
        hits = [*filter(None, chain(*zip_longest(*map(select_matches, rankings))))]
        hits.sort(key=lambda hit: -hit.reputation.expectation if hit.is_reserved else 0)
        nodes = [self._apply_correction(hit.node) for hit in hits]
        self.best_team_ids = {
            node.id
            for node, hit in zip(nodes, hits, strict=True)
            if hit.is_reserved and not is_external(peer, node.author)
        }
        # Being new brings back neither an outranked match nor a copy.
        outranked = [hit.node for hit in chain(*rankings) if hit.outranked_by]
        texts = {normalise_text(node.text) for node in (*nodes, *outranked)}
        nodes += [node for node in self._list_new() if normalise_text(node.text) not in texts]
        return [*{node.id: node for node in nodes}.values()]

    def _apply_correction(self, node: KnowledgeNode) -> KnowledgeNode:
        """Return a teammate's undisputed correction of an insight, or else the insight."""
        if not self._peer.home.nodes.get_incoming_links([node.id], ("supersedes",)):
            return node
        usable = relevance.select_usable_insights(self._peer, [node], self._search.scope, (), list)
        return next((entry.correction.node for entry in usable if entry.correction), node)

    def _list_new(self) -> list[KnowledgeNode]:
        """Return teammates' insights since the last successful turn, newest first, but no copy."""
        peer = self._peer
        node_filter = relevance.build_filter(peer, self._search.scope)
        node_filter.restrict_to_new(peer.home.state.get(state_keys.TURN_INSIGHT_CURSOR))
        row_ids = peer.home[KnowledgeIndex].list_newest(node_filter, _SCANNED_INSIGHTS)
        nodes = peer.home.nodes.get_by_row_ids(row_ids).values()
        copies = peer.home.nodes.get_sources([node.id for node in nodes])
        return self.beliefs.select_visible(
            node
            for node in sorted(nodes, key=lambda node: -node.row_id)
            if node.author != peer.address and not is_external(peer, node.author)
            if node.id not in copies
        )
