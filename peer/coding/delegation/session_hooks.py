"""Wake a session when a task that it has submitted ends or needs its attention."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from peer.coding.sessions.runtime.hooks import SessionHooks, Update
from peer.coding.tasks.storage.session_tasks import SessionTaskStore

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer
    from peer.home.storage import Home


class DelegationSessionHooks(SessionHooks):
    """The updates about tasks."""

    def list_updates(self, home: Home) -> list[Update]:
        """List the finished tasks that their sessions have not been shown."""
        finished = home[SessionTaskStore].list_finished_tasks()
        return [Update(*task, "task update") for task in finished]

    def describe_update(self, peer: LocalPeer, update: Update) -> Sequence[str]:
        """Quote a task's outcome."""
        from peer.coding.delegation.notices import quote_task_outcome

        return quote_task_outcome(peer, update.id)

    def mark_updates_seen(self, home: Home, updates: Sequence[Update]) -> None:
        """Record that sessions were shown the end of tasks."""
        home[SessionTaskStore].mark_tasks_seen({update.id: update.cause for update in updates})

    def reassign_updates(self, home: Home, session_ids: Mapping[str, int]) -> None:
        """Tell other sessions about the end of tasks."""
        home[SessionTaskStore].assign_tasks(session_ids)

    def prune(self, home: Home) -> tuple[list[str], list[int]]:
        """Forget the sessions of deleted tasks."""
        return home[SessionTaskStore].prune()
