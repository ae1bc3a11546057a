"""Warn an agent that a task is continuing the change in its working tree (HANDOFF-18)."""

from __future__ import annotations

from collections.abc import Iterable

from peer.extensions.sessions.storage.agent_sessions import AgentSessionStore
from peer.extensions.sessions.storage.presence import PresenceStore
from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.local_peer import LocalPeer

_WARNING = (
    "peer: the unfinished change in this repository was handed off as task {}, which does not see"
    " edits made here. Do not continue that change, unless your user asks for it in spite of the"
    " handoff. Your user gets the task's work with `peer handoff back`. Other work is not blocked."
)


def describe_handoff(peer: LocalPeer, root: str) -> str:
    """Return the warning for the top directory of a working tree, or "" if it is not handed off."""
    task_id = _find_handoff_id(peer, root)
    return _WARNING.format(task_id[:8]) if task_id else ""


def check_handoffs(peer: LocalPeer, conversation: str, roots: Iterable[str]) -> str:
    """Return the warning for an edit, at most once in `EDIT_WINDOW_MS`, or else "".

    Args:
        peer: The local peer.
        conversation: Identifies the model's context. A new context is warned again.
        roots: The top directories of the edited working trees.

    Raises:
        HomeError: The home cannot be written.
    """
    for task_id in filter(None, (_find_handoff_id(peer, root) for root in roots)):
        with peer.home.transaction(durable=False):
            if peer.home[PresenceStore].add_warning(
                conversation, task_id, "", peer.clock.wall_ms()
            ):
                return _WARNING.format(task_id[:8])
    return ""


def _find_handoff_id(peer: LocalPeer, root: str) -> str:
    # Most working trees have none, and then the hook need not import the task store.
    ids = peer.home[AgentSessionStore].list_handoff_ids(root)
    return next((task_id for task_id in ids if peer.home[TaskStore].get(task_id).is_handed_off), "")
