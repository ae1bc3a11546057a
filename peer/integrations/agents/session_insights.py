"""Choose the insights that hooks add to an agent's conversation.

A conversation starts with the best-supported insights of its repository, and each prompt adds the
relevant ones. Only full-text search is used, because the user waits for the hook and an embedding
model takes a second to load.
"""

from __future__ import annotations

import os

from peer.agents.base.waker import HookPayload
from peer.core.local_peer import LocalPeer
from peer.knowledge.injection import MAX_INSIGHTS, build_scope, format_insights, select_unseen
from peer.knowledge.relevance import (
    MAX_SUPPORTED_CANDIDATES,
    RelevantInsight,
    Scope,
    find_relevant_insights,
    list_best_supported_insights,
)
from peer.sessions.repository import find_repository, find_root_commit
from peer.storage.sessions.agent_sessions import AgentSession

_POSTPONED = "postponed"  # Stored in place of a digest.
_FEEDBACK_REQUEST = "If one helps or proves wrong, say so with the tool `rate_insight`."


def find_hook_scope(peer: LocalPeer, payload: HookPayload, session: AgentSession | None) -> Scope:
    """Return the scope for the directory in which the agent of a hook call works now."""
    directory = payload.get("cwd")
    if not isinstance(directory, str) or not directory or "\0" in directory:
        directory = session.root if session else os.getcwd()
    repository = find_repository(directory)
    if repository is None:
        return build_scope(peer, None)
    known_commit = session.root_commit if session and session.root == repository.root else ""
    identifier = repository.origin or known_commit or find_root_commit(repository.root)
    return build_scope(peer, identifier or None)


def select_insights(
    peer: LocalPeer, conversation: str, scope: Scope, prompt: str | None
) -> list[RelevantInsight]:
    """Return the insights to add to a conversation.

    Args:
        peer: The peer that the agent is connected as.
        conversation: The key under which the insights that it has seen are stored.
        scope: The repository and squads whose insights apply.
        prompt: The user's prompt, or None at the start of the conversation.
    """
    if prompt is None:
        insights = _list_opening_insights(peer, scope)
    else:
        insights = find_relevant_insights(peer, prompt, scope, limit=MAX_INSIGHTS, semantic=False)
        if peer.home.shown_insights.list_digests(conversation) == {_POSTPONED}:
            with peer.home.transaction(durable=False):
                peer.home.shown_insights.forget(conversation)
            ids = {insight.id for insight in insights}
            insights += [
                entry for entry in _list_opening_insights(peer, scope) if entry.id not in ids
            ]
    return select_unseen(peer, conversation, insights)


def postpone_opening(peer: LocalPeer, conversation: str) -> None:
    """Have a conversation's first prompt also carry the insights that a session starts with."""
    if conversation:
        with peer.home.transaction(durable=False):
            peer.home.shown_insights.add(conversation, [_POSTPONED], peer.clock.wall_ms())


def _list_opening_insights(peer: LocalPeer, scope: Scope) -> list[RelevantInsight]:
    """Return the best-supported insights. A newcomer first gets those of its starter digest."""
    from peer.knowledge.mentoring.starter import load_starter_digest

    digest = load_starter_digest(peer, scope)
    recommended = {node.id for node in digest.insights} if digest else set()
    insights = list_best_supported_insights(peer, scope, MAX_SUPPORTED_CANDIDATES)
    insights.sort(key=lambda insight: recommended.isdisjoint(insight.ids))
    return insights[:MAX_INSIGHTS]


def format_session_insights(peer: LocalPeer, insights: list[RelevantInsight], scope: Scope) -> str:
    """Return the context that shows insights and asks for feedback, or "" if there are none."""
    closing = _FEEDBACK_REQUEST if peer.settings.memory.feedback == "yes" else ""
    return format_insights(insights, repository=scope.repository, closing=closing)
