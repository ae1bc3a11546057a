"""Fetch the news about tasks for a command, and admit the commands of their agents."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.extensions.tasks.view_hooks import has_tasks
from peer.interfaces.api.hooks import CommandHooks

if TYPE_CHECKING:
    from peer.interfaces.api.peer import Peer


class TaskCommandHooks(CommandHooks):
    """The hooks of this extension."""

    def fetch_updates(self, peer: Peer) -> None:
        """Tick if tasks on other machines may have changed."""
        if has_tasks(peer.local):
            from peer.extensions.tasks.syncing import sync_tasks

            peer.warning = sync_tasks(peer.local)

    def admits_task_agent(self, peer: Peer, attempt_id: str) -> bool:
        """Refuse an isolated agent."""
        from peer.extensions.tasks.policy.permissions import check_calling_task

        check_calling_task(peer.local, attempt_id)
        return True
