"""Count the insights that an agent is shown, and combine those counts with the ratings.

An agent counts in its own database, which its owner's other machines copy. The counts are never
published, so they are unknown for the agents of other owners and of linked clusters. Ratings are
published, so they can come from any agent. An author's own insights are not counted.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Literal, NamedTuple

from peer.home.local_peer import LocalPeer
from peer.home.storage.database import Store
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import JsonModel, format_timestamp
from peer.knowledge.insights.beliefs import label_author
from peer.knowledge.insights.visibility import build_owner_beliefs
from peer.knowledge.storage.graph import KnowledgeStore
from soma_protocol.messages import Dispute, Insight
from soma_protocol.records import record

_MAX_NAMED_AGENTS = 3
_MAX_TIME_MS = 1 << 45  # A copy can claim any time, and it must still be displayable.


class Showings(NamedTuple):
    """The number of an agent's briefings and searches with an insight, and the last one's time."""

    briefings: int = 0
    searches: int = 0
    last_at_ms: int = 0


class Rating(NamedTuple):
    """An agent's latest verdict on an insight, and its reason."""

    verdict: str | None = None
    reason: str = ""


@record
class InsightReader(JsonModel):
    """An agent that was shown another peer's insight, or has rated it.

    Attributes:
        briefings: The number of its briefings with the insight, or None if that is unknown here.
        searches: The same for the results of its searches.
        last_shown_at: The time of the latest of those, or None.
        verdict: `helped`, `outdated` or `wrong`, or None without a rating.
        reason: Its reason for the verdict, which is untrusted text.
    """

    name: str
    briefings: int | None
    searches: int | None
    last_shown_at: str | None
    verdict: str | None
    reason: str


@record
class InsightUsage(JsonModel):
    """The agents, other than its author, that were shown an insight or have rated it.

    Attributes:
        readers: Those agents, with the most recently shown first.
        counted: The agents whose counts this machine has, apart from the author.
        uncounted: The cluster's other agents, which may have been shown it too. So may the agents
            of linked clusters.
    """

    readers: tuple[InsightReader, ...]
    counted: tuple[str, ...]
    uncounted: tuple[str, ...]

    @property
    def counted_label(self) -> str:
        """The agents in `counted`, as a phrase that can follow "not shown to"."""
        if len(self.counted) > _MAX_NAMED_AGENTS:
            return f"any of {len(self.counted)} agents"
        return " or ".join(self.counted)


class ShowingStore(Store):
    """The table `insight_showing` of an agent or a copy. Writes require a transaction."""

    def add(self, ids: Collection[str], reader: str, showing: Showings) -> None:
        """Add to the counts of those of some items that are insights by others than `reader`."""
        self._db.write_many(
            "INSERT INTO insight_showing SELECT id, ?, ?, ? FROM node"
            " WHERE id = ? AND kind = 'insight' AND author <> ? ON CONFLICT (id) DO UPDATE"
            " SET briefings = briefings + excluded.briefings,"
            " searches = searches + excluded.searches, last_at = excluded.last_at",
            [(*showing, insight_id, reader) for insight_id in ids],
        )

    def load(self, ids: Sequence[str]) -> dict[str, Showings]:
        """Return the counts of those of some insights that were shown, by id."""
        sql = "SELECT id, briefings, searches, last_at FROM insight_showing WHERE id IN (:batch)"
        return {
            row[0]: Showings(int(row[1]), int(row[2]), min(max(int(row[3]), 0), _MAX_TIME_MS))
            for row in self._db.read_batched(sql, ids)
        }

    def list_latest(self, limit: int) -> list[tuple[int, str]]:
        """Return the time in milliseconds and the id of the insights that were shown last."""
        sql = "SELECT last_at, id FROM insight_showing ORDER BY last_at DESC LIMIT ?"
        return [(int(row[0]), str(row[1])) for row in self._db.read(sql, limit)]


def record_showing(
    agent: LocalPeer, ids: Collection[str], place: Literal["briefing", "search"]
) -> None:
    """Count that an agent was shown some items. Only other peers' insights are counted."""
    if ids:
        showing = Showings(int(place == "briefing"), int(place == "search"), agent.clock.wall_ms())
        with agent.home.transaction(durable=False):
            agent.home[ShowingStore].add(set(ids), agent.address, showing)


def list_versions(peer: LocalPeer, insights: Collection[KnowledgeNode]) -> dict[str, list[str]]:
    """Return, for each insight's id, the ids of its versions with the same text, its own last.

    An insight thus keeps its record when it is republished as a pinned convention.
    """
    replaced_ids = {
        node.id: body.supersedes for node in insights if isinstance(body := node.item.body, Insight)
    }
    replaced = peer.home[KnowledgeStore].get_many(set().union(*replaced_ids.values()))
    return {
        node.id: [
            version.id
            for version in (*filter(None, map(replaced.get, replaced_ids[node.id])), node)
            if (version.author, version.text) == (node.author, node.text)
        ]
        for node in insights
        if node.id in replaced_ids
    }


def load_ratings(peer: LocalPeer, ids: Collection[str]) -> dict[str, dict[str, Rating]]:
    """Return agents' ratings by the insight's id and the agent's label, except muted ones."""
    knowledge = peer.home[KnowledgeStore]
    feedback = [opinion for opinion in knowledge.list_opinions_on(ids) if opinion.is_feedback]
    beliefs = build_owner_beliefs(peer.home, peer.identity, peer.clock.wall_ms())
    stored = knowledge.get_many([opinion.opinion for opinion in feedback]).values()
    visible = {node.id: node for node in beliefs.select_visible(stored)}
    ratings: dict[str, dict[str, Rating]] = {}
    for opinion in feedback:
        if node := visible.get(opinion.opinion):
            reason = body.reason if isinstance(body := node.item.body, Dispute) else ""
            by_agent = ratings.setdefault(opinion.target, {})
            by_agent[label_author(beliefs, node)] = Rating(opinion.verdict, reason)
    return ratings


def list_readers(
    version_ids: Sequence[str],
    showings: Mapping[str, Mapping[str, Showings]],
    ratings: Mapping[str, Mapping[str, Rating]],
) -> tuple[InsightReader, ...]:
    """Return the readers of one insight, with the most recently shown first.

    Args:
        version_ids: Its entry in the result of `list_versions`.
        showings: The result of `ShowingStore.load` for each agent whose counts are known.
        ratings: The result of `load_ratings`.
    """
    latest = {name: rating for id in version_ids for name, rating in ratings.get(id, {}).items()}
    readers = []
    for name in sorted({*showings, *latest}):
        counts = [showings[name][id] for id in version_ids if id in showings.get(name, ())]
        if counts or name in latest:
            # An agent that has rated an insight has seen it, so a count of 0 would be false.
            readers.append(
                InsightReader(
                    name,
                    sum(count.briefings for count in counts) if counts else None,
                    sum(count.searches for count in counts) if counts else None,
                    format_timestamp(max(count.last_at_ms for count in counts)) if counts else None,
                    *latest.get(name, Rating()),
                )
            )
    return tuple(sorted(readers, key=lambda reader: reader.last_shown_at or "", reverse=True))
