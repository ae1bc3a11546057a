"""Tell an owner which insights were shown to agents, and how the agents rated them.

Each agent's database or copy is queried once, however many insights are described.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import closing

from peer.agents.requests.records import TeamRecords
from peer.home.local_peer import LocalPeer
from peer.knowledge.insights.curation import usage
from peer.knowledge.insights.curation.usage import InsightUsage, ShowingStore
from peer.knowledge.insights.models import KnowledgeItem, describe_items
from peer.knowledge.insights.visibility import build_owner_beliefs
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.authorization import get_authorization


def describe_usage(peer: LocalPeer, ids: Collection[str]) -> dict[str, InsightUsage]:
    """Return the usage of each insight by its id. Items of other kinds are left out."""
    insights = peer.home[KnowledgeStore].get_many(ids)
    versions = usage.list_versions(peer, insights.values())
    if not versions:
        return {}
    all_ids = [id for version_ids in versions.values() for id in version_ids]
    showings = _read_agents(peer, lambda store: store.load(all_ids))
    ratings = usage.load_ratings(peer, all_ids)
    roster = get_authorization(peer).roster
    members = roster.members if roster else ()
    agents = [member.name for member in members if member.active and member.host]
    usages = {}
    for id, version_ids in versions.items():
        others = [name for name in agents if name != peer.short_name(insights[id].author)]
        usages[id] = InsightUsage(
            readers=usage.list_readers(version_ids, showings, ratings),
            counted=tuple(name for name in others if name in showings),
            uncounted=tuple(name for name in others if name not in showings),
        )
    return usages


def list_shown_insights(peer: LocalPeer, limit: int) -> list[KnowledgeItem]:
    """Return the insights that the user's agents were shown, with the most recently shown first."""
    latest = _read_agents(peer, lambda store: store.list_latest(limit))
    showings = sorted((showing for rows in latest.values() for showing in rows), reverse=True)
    ids = list(dict.fromkeys(id for _, id in showings))[:limit]
    nodes = peer.home[KnowledgeStore].get_many(ids)
    beliefs = build_owner_beliefs(peer.home, peer.identity, peer.clock.wall_ms())
    return describe_items(beliefs, (nodes[id] for id in ids if id in nodes))


def _read_agents[T](peer: LocalPeer, query: Callable[[ShowingStore], T]) -> dict[str, T]:
    """Return a query's result for each of the user's agents whose records are readable here."""
    with closing(TeamRecords(peer)) as records:
        results = {
            name: records.read(name, lambda agent: query(agent.home[ShowingStore]))
            for name in records.agents
        }
    return {name: result for name, result in results.items() if result is not None}
