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


def list_shown_ids(peer: LocalPeer) -> list[str]:
    """Return the ids of the insights that the user's agents were shown, the latest first."""
    latest = _read_agents(peer, lambda store: store.list_latest(-1))  # SQLite's "no limit".
    showings = sorted((showing for rows in latest.values() for showing in rows), reverse=True)
    return list(dict.fromkeys(id for _, id in showings))


def _read_agents[T](peer: LocalPeer, query: Callable[[ShowingStore], T]) -> dict[str, T]:
    """Return a query's result for each of the user's agents whose records are readable here."""
    with closing(TeamRecords(peer)) as records:
        results = {
            name: records.read(name, lambda agent: query(agent.home[ShowingStore]))
            for name in records.agents
        }
    return {name: result for name, result in results.items() if result is not None}
