"""Select the insights of a turn's briefing.

The insights that match the turn's subjects come first, and then those that are new since the last
successful turn. In both groups the team's own precede those of linked clusters, which
`peer.knowledge.insights.trust.LinkedFilter` admits.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.agents.briefing.models import TurnInsight
from peer.agents.turns.hooks import are_insights_shown
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import one_line
from peer.knowledge.insights import relevance
from peer.knowledge.insights.relevance import build_scope
from peer.knowledge.insights.trust import LinkedFilter, filter_trustworthy, record_linked_input
from peer.knowledge.insights.visibility import build_owner_beliefs, filter_readable, is_external
from peer.knowledge.storage.graph import KnowledgeStore
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter

MAX_INSIGHT_BYTES = 2_000
MAX_SUBJECTS = 10
MAX_MATCHES = 3  # For each subject, from the team and again from linked clusters.
MAX_NEW_LINKED = 3  # Linked insights that match no subject.
_MAX_TEXT_CHARS = 800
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
    is_enabled = are_insights_shown(peer) and has_insights
    nodes, further_count = finder.list_candidates(subjects) if is_enabled else ([], 0)
    rows = []
    free_bytes = MAX_INSIGHT_BYTES
    for node in nodes:
        text = one_line(node.text, _MAX_TEXT_CHARS)
        if len(text.encode()) <= free_bytes:
            free_bytes -= len(text.encode()) + _ORIGIN_BYTES
            author = node.format_author(peer.short_name(node.author))
            score = None
            if is_external(peer, node.author):
                score = round(finder.linked.authors.get_score(node.author), 2)
            rows.append(
                TurnInsight(
                    id=node.id,
                    sender=author,
                    text=text,
                    age_s=node.compute_age_s(peer.clock.wall_ms()),
                    score=score,
                )
            )
    with peer.home.transaction(durable=False):
        record_linked_input(peer, nodes)
        if is_enabled:
            peer.home.state.put(state_keys.BRIEFED_ROW_ID, newest_row_id)
    return rows, len(nodes) - len(rows) + further_count


def _interleave(rankings: Sequence[Sequence[KnowledgeNode]]) -> list[KnowledgeNode]:
    """Return the best match of each ranking, then the second best, up to `MAX_MATCHES`."""
    return [nodes[rank] for rank in range(MAX_MATCHES) for nodes in rankings if rank < len(nodes)]


class _InsightFinder:
    """Lists the current insights that an agent may be shown, best first."""

    def __init__(self, peer: LocalPeer) -> None:
        self._peer = peer
        self._scope = build_scope(peer, None)
        self._beliefs = build_owner_beliefs(peer.home, peer.identity, peer.clock.wall_ms())
        self.linked = LinkedFilter(peer)

    def list_candidates(self, subjects: Sequence[str]) -> tuple[list[KnowledgeNode], int]:
        """Return the insights for a briefing, and the number of further new linked ones."""
        self._peer.home[KnowledgeIndex].update(self._peer.progress)
        subjects = [*filter(None, subjects)][:MAX_SUBJECTS]
        matches = _interleave([self._match_team(subject) for subject in subjects])
        linked_matches = self._match_linked(subjects)
        new_linked, further_count = self._list_new_linked({node.id for node in linked_matches})
        candidates = [*matches, *linked_matches, *self._list_new_team(), *new_linked]
        return [*{node.id: node for node in candidates}.values()], further_count

    def _match_team(self, subject: str) -> list[KnowledgeNode]:
        insights = relevance.find_relevant_insights(
            self._peer, subject, self._scope, limit=MAX_MATCHES, semantic=False
        )
        return [(insight.correction or insight).node for insight in insights]

    def _list_new_team(self) -> list[KnowledgeNode]:
        nodes = self._list_new(relevance.build_filter(self._peer, self._scope))
        return filter_trustworthy(self._peer, nodes)

    def _match_linked(self, subjects: Sequence[str]) -> list[KnowledgeNode]:
        # Each group has its own search, so that a flood from one displaces nothing of another.
        rankings = []
        for backers in self.linked.list_backer_groups():
            for subject in subjects:
                nodes = relevance.match_backed_nodes(self._peer, subject, self._scope, backers)
                rankings.append(self.linked.filter(self._keep_current(nodes)))
        return self.linked.limit_probation(_interleave(rankings))

    def _list_new_linked(self, shown_ids: set[str]) -> tuple[list[KnowledgeNode], int]:
        """Return a few new linked insights, and the number of further ones."""
        groups = [
            self._list_new(relevance.build_backed_filter(self._peer, self._scope, backers))
            for backers in self.linked.list_backer_groups()
        ]
        nodes = self.linked.filter(
            node for group in groups for node in group if node.id not in shown_ids
        )
        nodes = self.linked.limit_probation(nodes)
        # One place goes to an author on probation, which could otherwise never earn trust.
        trials = [node for node in nodes if node.author in self.linked.authors.on_probation]
        others = [node for node in nodes if node not in trials]
        ordered = [*others[: MAX_NEW_LINKED - 1], *trials, *others[MAX_NEW_LINKED - 1 :]]
        return ordered[:MAX_NEW_LINKED], len(ordered[MAX_NEW_LINKED:])

    def _list_new(self, node_filter: NodeFilter) -> list[KnowledgeNode]:
        """Return other peers' insights since the last successful turn, newest first."""
        home = self._peer.home
        cursor = home.state.get(state_keys.TURN_INSIGHT_CURSOR)
        row_ids = home[KnowledgeIndex].list_newest(node_filter, _SCANNED_INSIGHTS)
        nodes = home.nodes.get_by_row_ids([row_id for row_id in row_ids if row_id > cursor])
        newest_first = sorted(nodes.values(), key=lambda node: -node.row_id)
        return self._keep_current(
            [node for node in newest_first if node.author != self._peer.address]
        )

    def _keep_current(self, nodes: Sequence[KnowledgeNode]) -> list[KnowledgeNode]:
        visible = filter_readable(self._peer, self._beliefs.select_visible(nodes))
        beliefs = self._beliefs.compute_beliefs(visible, credible_only=True)
        return [node for node in visible if beliefs[node.id].state == "current"]
