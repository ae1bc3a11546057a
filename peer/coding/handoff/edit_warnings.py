"""Warn an agent that a task is continuing the change in its working tree."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.coding.handoff.queries import OPEN_HANDOFFS
from peer.coding.lessons.storage.shown_insights import ShownInsightStore

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer

_WARNING = (
    "peer: the unfinished change in this repository was handed off as task {}, which does not see"
    " edits made here. Do not continue that change, unless your user asks for it in spite of the"
    " handoff. Your user gets the task's work with `peer handoff back`. Other work is not blocked."
)


def warn_about_trees(peer: LocalPeer, roots: Iterable[str], conversation: str | None = None) -> str:
    """Return a warning, or "", at each prompt and at a conversation's first edit.

    Args:
        peer: The local peer.
        roots: The top directories of the working trees.
        conversation: For an edit, identifies the model's context. None at a user's prompt.
    """
    for task_id in filter(None, (_find_handoff_id(peer, root) for root in roots)):
        if conversation is None or _record_warning(peer, conversation, task_id):
            return _WARNING.format(task_id[:8])
    return ""


def _record_warning(peer: LocalPeer, conversation: str, task_id: str) -> bool:
    """Record that a conversation is warned about a task, and return False if it was before."""
    shown = peer.home[ShownInsightStore]
    key = f"handoffs {conversation}"
    with peer.home.transaction(durable=False):
        is_new = task_id not in shown.list_digests(key)
        shown.add(key, [task_id], peer.clock.wall_ms())
    return is_new


def _find_handoff_id(peer: LocalPeer, root: str) -> str:
    # Most working trees have none, and then the hook need not import the task store.
    rows = peer.home.db.read_cached(OPEN_HANDOFFS, root)
    if not rows:
        return ""
    from peer.coding.tasks.storage.store import TaskStore

    tasks = (peer.home[TaskStore].get(task_id) for (task_id,) in rows)
    return next((task.id for task in tasks if task.is_handed_off), "")
