"""Warn the agent of a task about insights that cite paths which its base commit lacks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.knowledge.hooks import KnowledgeHooks

if TYPE_CHECKING:
    from collections.abc import Callable

    from peer.home.caller import Caller
    from peer.home.local_peer import LocalPeer
    from peer.knowledge.hooks import PathHistory


class DelegationKnowledgeHooks(KnowledgeHooks):
    """The files of a calling task."""

    def open_history(
        self, caller: Caller, open_peer: Callable[[], LocalPeer]
    ) -> PathHistory | None:
        """Return the history of the calling task's base commit."""
        if caller.task is None:
            return None
        from peer.coding.delegation.file_history import open_task_history
        from peer.coding.tasks.storage.store import TaskStore

        peer = open_peer()
        return open_task_history(peer, peer.home[TaskStore].get(caller.task.id))
