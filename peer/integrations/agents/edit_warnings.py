"""Answer the hook call for a tool that edits files, with a collision warning if one is due."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from peer.core.context import Context
from peer.integrations.agents.edit_tools import EDIT_EVENTS, list_edited_files
from peer.sessions.collisions import check_edits


def check_tool_call(
    peer: Context, session_id: int, event: str, payload: Mapping[str, Any]
) -> dict[str, Any] | None:
    """Record the edits of a tool call, and return the hook output that warns about collisions.

    The output only adds context. It neither denies the call nor grants a permission (SESS-24).

    Args:
        peer: The local peer.
        session_id: The session that makes the call, or 0 if the agent has none.
        event: The hook event.
        payload: The JSON that the agent program sent.

    Raises:
        HomeError: The home cannot be written.
    """
    arguments = payload.get("tool_input")
    if event not in EDIT_EVENTS or not isinstance(arguments, dict):
        return None
    files = list_edited_files(payload.get("tool_name"), arguments, payload.get("cwd"))
    # A subagent does not see the warnings that its parent received.
    conversation = ascii((payload.get("session_id"), payload.get("agent_id")))
    warning = check_edits(peer, session_id, conversation, files)
    if warning is None:
        return None
    return {"hookSpecificOutput": {"hookEventName": event, "additionalContext": warning}}
