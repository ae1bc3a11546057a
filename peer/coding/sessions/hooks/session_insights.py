"""Describe a hook call as a situation for `peer.coding.lessons.selection`."""

from __future__ import annotations

import os

from peer.coding.lessons.selection.situation import Situation
from peer.coding.lessons.storage.shown_insights import ShownInsightStore
from peer.coding.sessions.storage.agent_sessions import AgentSession
from peer.engines.interface.waker import HookPayload, Waker
from peer.home.local_peer import LocalPeer
from peer.home.repository import find_repository, find_root_commit
from peer.knowledge.insights.relevance import build_scope

_POSTPONED = "postponed"  # Stored in place of a digest.
_FEEDBACK_REQUEST = "If one helps or proves wrong, say so with the tool `rate_insight`."


def build_hook_situation(
    peer: LocalPeer, waker: Waker, payload: HookPayload, session: AgentSession | None
) -> Situation:
    """Return where the agent of a hook call works now. The caller adds what has happened."""
    directory = payload.get("cwd")
    if not isinstance(directory, str) or not directory or "\0" in directory:
        directory = session.root if session else os.getcwd()
    repository = find_repository(directory)
    identifier = ""
    if repository is not None:
        known_commit = session.root_commit if session and session.root == repository.root else ""
        identifier = repository.origin or known_commit or find_root_commit(repository.root)
    return Situation(
        build_scope(peer, identifier or None),
        conversation=waker.identify_hook_conversation(payload),
        root=repository.root if repository else "",
        directory=os.path.realpath(directory),
        program=waker.name,
        closing=_FEEDBACK_REQUEST,
    )


def postpone_opening(peer: LocalPeer, conversation: str) -> None:
    """Have a conversation's first prompt also carry the insights that a session starts with."""
    if conversation:
        with peer.home.transaction(durable=False):
            peer.home[ShownInsightStore].add(conversation, [_POSTPONED], peer.clock.wall_ms())


def take_postponed_opening(peer: LocalPeer, conversation: str) -> bool:
    """Return whether a conversation still lacks its opening insights, and clear that mark."""
    if _POSTPONED not in peer.home[ShownInsightStore].list_digests(conversation):
        return False
    with peer.home.transaction(durable=False):
        peer.home[ShownInsightStore].forget(conversation)
    return True
