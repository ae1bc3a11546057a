"""Choose the insights that a session's agent receives with a tool call (TRIGGER-1)."""

from __future__ import annotations

from peer.coding.lessons.selection.selector import record_shown, select_insights
from peer.coding.lessons.selection.situation import Situation
from peer.coding.lessons.storage.shown_insights import ShownInsightStore
from peer.coding.lessons.triggers.lookup import index_triggers
from peer.coding.sessions.hooks.session_insights import build_hook_situation
from peer.coding.sessions.hooks.tool_triggers import (
    build_match_cache_key,
    list_new_matches,
    split_by_working_tree,
)
from peer.coding.sessions.storage.agent_sessions import AgentSession
from peer.engines.interface.mentions import measure_escaped_bytes
from peer.engines.interface.waker import HookPayload, Waker
from peer.home.local_peer import LocalPeer
from soma_protocol.records import replace


def add_tool_insights(
    peer: LocalPeer,
    waker: Waker,
    session: AgentSession | None,
    event: str,
    payload: HookPayload,
    *,
    error: str,
    sections: list[str],
) -> None:
    """Append the unseen insights about a tool call's files and error, and record them as shown.

    Args:
        peer: The peer that the agent is connected as.
        waker: The agent program.
        session: The agent's session, if it is registered.
        event: The hook event.
        payload: The hook's input.
        error: The call's error output.
        sections: The hook's context so far, which shares its size limit.
    """
    arguments = payload.get("tool_input")
    arguments = arguments if isinstance(arguments, dict) else {}
    for root, paths, output in split_by_working_tree(event, payload, arguments, error):
        index_triggers(peer.home)
        marks = list_new_matches(peer.home.db.read, payload, root, paths, output)
        if not marks:
            continue
        situation = build_hook_situation(peer, waker, payload, session)
        if root and root != situation.root:
            situation = build_hook_situation(peer, waker, {**payload, "cwd": root}, session)
        room = situation.max_bytes - measure_escaped_bytes("".join(sections))
        situation = replace(situation, paths=paths, error=output, max_bytes=room)
        sections.append(_take_selection(peer, situation))
        if situation.conversation:
            with peer.home.transaction(durable=False):
                key = build_match_cache_key(payload)
                peer.home[ShownInsightStore].add(key, marks, peer.clock.wall_ms())


def _take_selection(peer: LocalPeer, situation: Situation) -> str:
    """Select and record insights. Select again if a parallel tool call has taken any of them."""
    store = peer.home[ShownInsightStore]
    while True:
        seen = store.list_digests(situation.conversation)
        selection = select_insights(peer, situation)
        if not selection.text:
            return ""
        with peer.home.transaction(durable=False):
            if store.list_digests(situation.conversation) == seen:
                record_shown(peer, situation, selection)
                return selection.text
