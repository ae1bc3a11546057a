"""Search and explain the knowledge that a peer's caller may see."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from heapq import merge

from peer.agents.memory.search import may_search_past, search_memory
from peer.agents.turns.sight import load_callers_sight
from peer.agents.turns.store import TurnStore
from peer.home.agent_facts import is_agent_home
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.knowledge.hooks import KnowledgeHooks, PathHistory, PrivateRecord, open_semantic_search
from peer.knowledge.insights.curation.caveats import list_caveats
from peer.knowledge.insights.disputes import Disputes
from peer.knowledge.insights.private_search import RecordFilter
from peer.knowledge.insights.provenance import InsightExplanation, Provenance
from peer.knowledge.insights.recall import KnowledgeSearch, Query, RecallResult
from peer.knowledge.insights.scope import describe_caller
from peer.knowledge.insights.visibility import build_owner_beliefs, filter_searchable
from peer.trust.governance.squads import load_own_memberships
from soma_protocol.records import replace


def search_knowledge(
    peer: LocalPeer, query: Query, *, hybrid: bool = True, all_squads: bool = False
) -> RecallResult:
    """Search the stored knowledge, best match first.

    Args:
        peer: The local peer.
        query: The request. An agent finds no private records while it acts for another peer. See
            `search_memory` for the past of agents.
        hybrid: Add semantic search if it is installed. If it fails, a warning is logged.
        all_squads: Also search the items of squads that this peer is not in. Never set it for an
            agent.

    Raises:
        UsageError: The request is invalid.
    """
    home = peer.home
    if (context := describe_caller(home, peer.caller)) and not context.may_read_private:
        query = replace(query, private=False)
    squads = load_own_memberships(home, peer.identity) if home.nodes.has_squad_items() else ()

    def search_records(text: str, wanted: RecordFilter, limit: int) -> Iterator[PrivateRecord]:
        memories = search_memory(peer, text, wanted, limit, hybrid=hybrid)
        # An agent's tasks are a part of its past, and a confined turn may recall none of them.
        if is_agent_home(home) and (not may_search_past(peer) or load_callers_sight(peer)):
            return iter(memories)
        added = (hooks.search_records(peer, query.words) for hooks in list_hooks(KnowledgeHooks))
        return merge(memories, *added, key=lambda record: -len(record.words))

    search = KnowledgeSearch(
        home,
        peer.address,
        peer.clock.wall_ms(),
        partial(filter_searchable, peer) if peer.caller.is_agent else None,
        squads=None if all_squads else squads,
        semantic=open_semantic_search(peer) if hybrid else None,
        history=_open_history(peer),
        memory=search_records,
        omitted_ids={cause.subject for cause in home[TurnStore].list_causes("pending")},
    )
    return search.run_for(peer, query, open_disputes(peer), peer.progress)


def open_disputes(peer: LocalPeer) -> Disputes:
    """Return the objections and corrections that the caller may see."""
    return Disputes(peer, for_person=not peer.caller.is_agent)


def _open_history(peer: LocalPeer) -> PathHistory | None:
    """Return the history of the repository in which the caller works, if there is one."""
    histories = (
        hooks.open_history(peer.caller, lambda: peer) for hooks in list_hooks(KnowledgeHooks)
    )
    return next(filter(None, histories), None)


def open_provenance(peer: LocalPeer) -> Provenance:
    """Return the queries of the insights that the caller may see."""
    agent = peer if peer.caller.is_agent else None
    return Provenance(build_owner_beliefs(peer.home, peer.identity, peer.clock.wall_ms(), agent))


def explain_insight(peer: LocalPeer, id: str) -> InsightExplanation:
    """Return an insight with its origin, its ratings and any reasons to doubt it.

    Raises:
        NotFoundError: No item's id starts with `id`.
        UsageError: Several items match, or the item is not an insight.
    """
    explanation = open_provenance(peer).explain_insight(id)
    node = peer.home.nodes.get(explanation.id)
    if node is None or explanation.state != "current":
        return explanation
    return replace(explanation, caveats=list_caveats(node, _open_history(peer)))
