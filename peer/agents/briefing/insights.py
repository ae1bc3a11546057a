"""Select the insights of a turn's briefing.

The insights that match the turn's subjects come first, and then the team's that are new since the
last successful turn. A linked cluster's insight has to match (RECALL-105). The reserved matches
lead, so that strangers cannot use up the bytes (RECALL-102). An insight comes after its corrections
and with its objections, or not at all (KNOW-7).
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
from peer.knowledge.insights.curation.caveats import Objection, append_objections
from peer.knowledge.insights.disputes import Disputes
from peer.knowledge.insights.ranking import normalise_text
from peer.knowledge.insights.search import InsightSearch, select_matches
from peer.knowledge.insights.trust import record_linked_input
from peer.knowledge.insights.visibility import is_external
from peer.knowledge.settings import MEMORY
from peer.knowledge.storage.graph import KnowledgeStore
from peer.knowledge.storage.index import KnowledgeIndex
from soma_protocol.messages import Insight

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
    rows = finder.fit(nodes)
    with peer.home.transaction(durable=False):
        record_linked_input(peer, nodes)
        if is_enabled and not load_turn_origin(peer.home).is_confined:  # It has missed some.
            peer.home.state.put(state_keys.BRIEFED_ROW_ID, newest_row_id)
    return rows, len(nodes) - len(rows)


def build_row(
    peer: LocalPeer,
    node: KnowledgeNode,
    text: str,
    objections: Sequence[Objection],
    score: float | None = None,
    *,
    is_unrelated: bool = False,
) -> TurnInsight:
    """Return an insight's row in a briefing, with as much of its text as is given."""
    body = node.item.body
    assert isinstance(body, Insight)
    return TurnInsight(
        id=node.id,
        sender=node.format_author(peer.short_name(node.author)),
        text=text,
        at_ms=node.at,
        age_s=node.compute_age_s(peer.clock.wall_ms()),
        score=score,
        objections=objections or (),
        corrects=list(body.supersedes) or (),
        is_unrelated=is_unrelated,
    )


class _InsightFinder:
    """Lists the current insights that an agent may be shown, best first."""

    def __init__(self, peer: LocalPeer) -> None:
        self._peer = peer
        self._search = InsightSearch(peer, similarity=open_similarity(peer))
        self._beliefs = self._search.beliefs
        self._disputes = Disputes(peer)
        self._copy_ids: dict[str, list[str]] = {}
        self._corrections: dict[str, list[KnowledgeNode]] = {}
        self._matched_ids = set[str]()
        self._best_team_ids = set[str]()  # They get their bytes before any linked insight.

    def list_candidates(self, subjects: Sequence[str]) -> list[KnowledgeNode]:
        """Return the insights for a briefing."""
        peer = self._peer
        peer.home[KnowledgeIndex].update(peer.progress)
        rankings = [*map(self._search.rank, [*filter(None, subjects)][:MAX_SUBJECTS])]
        hits = [*filter(None, chain(*zip_longest(*map(select_matches, rankings))))]
        hits.sort(key=lambda hit: -hit.reputation.expectation if hit.is_reserved else 0)
        self._copy_ids = {hit.node.id: [node.id for node in hit.copies] for hit in hits}
        self._best_team_ids = {
            node.id
            for hit in hits
            for node in (hit.node, *self._list_corrections(hit.node))
            if hit.is_reserved and not is_external(peer, node.author)
        }
        nodes = self._apply_corrections([hit.node for hit in hits])
        self._matched_ids = {node.id for node in nodes}
        # Being new brings back neither an outranked or corrected match nor a copy.
        others = [*hits, *(hit for hit in chain(*rankings) if hit.outranked_by)]
        texts = {normalise_text(node.text) for node in (*nodes, *(hit.node for hit in others))}
        new = [node for node in self._list_new() if normalise_text(node.text) not in texts]
        return [*{node.id: node for node in (*nodes, *self._apply_corrections(new))}.values()]

    def fit(self, nodes: Sequence[KnowledgeNode]) -> list[TurnInsight]:
        """Return the rows of those candidates that fit into `MAX_INSIGHT_BYTES`, in their order."""
        peer = self._peer
        rows: dict[str, TurnInsight] = {}
        free_bytes = MAX_INSIGHT_BYTES
        for node in sorted(nodes, key=lambda node: node.id not in self._best_team_ids):
            text = one_line(node.text, MAX_SHOWN_CHARS)
            corrections = self._list_corrections(node)
            if len(text.encode()) > free_bytes or any(each.id not in rows for each in corrections):
                continue
            objections = self._disputes.list_objections(node, self._copy_ids.get(node.id, ()))
            size = len(append_objections(text, objections).encode())
            if size <= free_bytes:
                free_bytes -= size + _ORIGIN_BYTES
                score = None
                if is_external(peer, node.author):
                    score = round(self._beliefs.get_reputation(node.author).expectation, 2)
                is_unrelated = node.id not in self._matched_ids
                rows[node.id] = build_row(
                    peer, node, text, objections, score, is_unrelated=is_unrelated
                )
        return [rows[node.id] for node in nodes if node.id in rows]

    def _list_corrections(self, node: KnowledgeNode) -> list[KnowledgeNode]:
        if node.id not in self._corrections:
            self._corrections[node.id] = self._disputes.list_corrections(
                node, self._search.scope, self._copy_ids.get(node.id, ())
            )
        return self._corrections[node.id]

    def _apply_corrections(self, nodes: Sequence[KnowledgeNode]) -> list[KnowledgeNode]:
        """Put corrections first. An undisputed one takes the place of what it corrects."""
        return [
            node
            for node in self._disputes.put_corrections_first(nodes, self._list_corrections)
            if all(map(self._disputes.list_objections, self._list_corrections(node)))
        ]

    def _list_new(self) -> list[KnowledgeNode]:
        """Return teammates' insights since the last successful turn, newest first, but no copy."""
        peer = self._peer
        node_filter = relevance.build_filter(peer, self._search.scope)
        node_filter.restrict_to_new(peer.home.state.get(state_keys.TURN_INSIGHT_CURSOR))
        row_ids = peer.home[KnowledgeIndex].list_newest(node_filter, _SCANNED_INSIGHTS)
        nodes = peer.home.nodes.get_by_row_ids(row_ids).values()
        copies = peer.home.nodes.get_sources([node.id for node in nodes])
        return self._beliefs.select_visible(
            node
            for node in sorted(nodes, key=lambda node: -node.row_id)
            if node.author != peer.address and not is_external(peer, node.author)
            if node.id not in copies
        )
