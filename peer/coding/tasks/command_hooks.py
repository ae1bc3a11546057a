"""Admit the commands of the agents of tasks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.interfaces.api.hooks import CommandHooks

if TYPE_CHECKING:
    from peer.interfaces.api.peer import Peer


class TaskCommandHooks(CommandHooks):
    """The hooks of this extension."""

    def admits_caller(self, peer: Peer, attempt_id: str) -> bool:
        """Refuse an isolated agent."""
        from peer.coding.tasks.policy.permissions import check_calling_task

        check_calling_task(peer.local, attempt_id)
        return True
