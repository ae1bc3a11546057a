"""Find the insights that a situation triggers.

A trigger only proposes items. All of them pass the same checks of scope, visibility and trust in
`peer.knowledge.insights.relevance`, so no trigger admits an insight that a prompt's words could
not.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from peer.coding.lessons.checkout import AgentCheckout
from peer.coding.lessons.selection.situation import Situation
from peer.coding.lessons.triggers.lookup import TriggerMatch, find_triggered
from peer.coding.lessons.triggers.paths import list_cited_paths
from peer.coding.lessons.triggers.probe import TriggerProbe
from peer.home.local_peer import LocalPeer
from peer.knowledge.insights import gate, relevance
from peer.knowledge.insights.relevance import RelevantInsight
from peer.knowledge.storage.index import KnowledgeIndex

MAX_MATCHES = 3  # Per prompt or error.
_MAX_RULE_CANDIDATES = 400
_MAX_FOCUSED_CITATIONS = 3  # A section with more is usually a map of the repository.
_SCOPED_WEIGHT = 0.6
_FILE_PATTERN = re.compile(r"/[^/*]*\.[^/*]*/\*\*$")


def is_marked_always(insight: RelevantInsight) -> bool:
    """Return whether an insight's author says that it applies to all work."""
    return insight.body.triggers is not None and insight.body.triggers.always


def rank_rule(insight: RelevantInsight) -> tuple[bool, int, int]:
    """Order rules for when they do not all fit: standing ones, supported ones, and short ones."""
    return not is_marked_always(insight), -insight.support, len(insight.text)


class PathMatches(NamedTuple):
    """The insights about some files, in groups that cannot displace each other.

    Attributes:
        notes: Approved insights that were written about these files.
        lessons: Insights that no person approved.
        rules: Approved sections of rule files whose globs match, and then those that cite a path.
    """

    notes: list[RelevantInsight]
    lessons: list[RelevantInsight]
    rules: list[RelevantInsight]


class CandidateFinder:
    """Lists the usable insights for each trigger of one situation, best first."""

    def __init__(self, peer: LocalPeer, situation: Situation) -> None:
        self._peer = peer
        self._situation = situation
        self._checkout = AgentCheckout(
            peer,
            situation.program,
            situation.root,
            situation.directory,
            task_rules=situation.rules if situation.is_task else None,
        )

    def list_opening(self) -> list[RelevantInsight]:
        """Return possible rules and lessons by support."""
        scope = self._situation.scope
        index = self._peer.home[KnowledgeIndex]
        node_filter = relevance.build_filter(self._peer, scope)
        insights = self._load(
            [
                *index.list_supported_and_newest(node_filter, relevance.MAX_SUPPORTED_CANDIDATES),
                *index.list_newest_by_origin(node_filter, _MAX_RULE_CANDIDATES),
            ]
        )
        return sorted(
            insights,
            key=lambda insight: (
                -insight.support,
                insight.repository is None,
                -insight.node.row_id,
            ),
        )

    def match_words(self, text: str) -> tuple[list[RelevantInsight], list[RelevantInsight]]:
        """Return the close matches of a text, and its best matches among the repository's own."""
        situation = self._situation
        matches = relevance.match_insights(
            self._peer,
            text,
            situation.scope,
            readers=situation.readers,
            topics=situation.topics,
            semantic=situation.is_task,
            select_wanted=self._checkout.exclude_loaded,
        )
        # The rules of a directory will arrive anyway if the agent works there.
        weights = [_SCOPED_WEIGHT if insight.globs else 1.0 for insight in matches.insights]
        best = [matches.insights[index] for index in gate.rank_loosely(matches.candidates, weights)]
        repository = situation.scope.repository
        own = [insight for insight in best if repository and insight.repository == repository]
        return matches.select_background()[:MAX_MATCHES], own[:MAX_MATCHES]

    def match_error(self, output: str) -> list[RelevantInsight]:
        """Return the lessons of an error, the approved and the best supported first."""
        lessons = [insight for insight, _ in self._match_triggers((), output)]
        lessons.sort(key=lambda insight: (not insight.is_approved, -insight.support))
        return lessons[:MAX_MATCHES]

    def match_paths(self, paths: Sequence[str]) -> PathMatches:
        """Return the insights about some files."""
        result = PathMatches([], [], [])
        probe = TriggerProbe(paths, "")
        for insight, match in self._match_triggers(paths, ""):
            globs = insight.globs
            if globs and not probe.matches_globs(
                globs, f"{insight.node.author} {insight.is_approved}"
            ):
                continue  # It cites a name that also exists outside of its directory.
            citations = len(list_cited_paths(insight.text))
            names_file = match.kind == "citation" and _FILE_PATTERN.search(match.pattern)
            if not insight.is_approved:
                result.lessons.append(insight)
            elif not insight.body.source or (names_file and citations <= _MAX_FOCUSED_CITATIONS):
                result.notes.append(insight)
            else:
                result.rules.append(insight)
        result.rules.sort(key=lambda insight: (not insight.globs, rank_rule(insight)))
        return result

    def _match_triggers(
        self, paths: Sequence[str], error: str
    ) -> list[tuple[RelevantInsight, TriggerMatch]]:
        if not (paths or error):
            return []
        node_filter = relevance.build_filter(self._peer, self._situation.scope)
        matches = find_triggered(self._peer, node_filter, paths=paths, error=error)
        insights = self._load([match.row_id for match in matches])
        by_row = {insight.node.row_id: insight for insight in insights}
        return [(by_row[match.row_id], match) for match in matches if match.row_id in by_row]

    def _load(self, row_ids: Sequence[int]) -> list[RelevantInsight]:
        nodes = self._peer.home.nodes.get_by_row_ids([*set(row_ids)]).values()
        situation = self._situation
        return relevance.select_usable_insights(
            self._peer, nodes, situation.scope, situation.readers, self._checkout.exclude_loaded
        )
