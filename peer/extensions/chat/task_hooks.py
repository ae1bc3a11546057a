"""Send notifications from a worker, and share their targets with coordinators."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer.extensions.chat.scan import has_targets, is_scan_due
from peer.extensions.chat.settings import TELEGRAM
from peer.extensions.tasks.hooks import TaskHooks, WorkerStage

if TYPE_CHECKING:
    from peer.extensions.tasks.storage.rows import Task
    from peer.home.local_peer import LocalPeer
    from peer.home.text import Row


class ChatTaskHooks(TaskHooks):
    """The scans for notifications, and the machines that send them."""

    def needs_worker(self, peer: LocalPeer) -> bool:
        """Return whether there is a chat to read, or may be a notification to send."""
        return bool(peer.settings[TELEGRAM].chat) or is_scan_due(peer)

    def run_jobs(self, peer: LocalPeer, stage: WorkerStage, task: Task | None = None) -> None:
        """Scan if that is due, and in any case at the start and after a task from the chat."""
        if stage == "before_tasks":
            return
        from peer.extensions.chat.machine_commands import LABEL
        from peer.extensions.chat.sync import sync_notifications
        from peer.extensions.tasks.worker.methods import reload_settings

        is_forced = stage == "start" or (task is not None and LABEL in task.options.labels)
        if (is_forced and has_targets(peer)) or is_scan_due(peer):
            reload_settings(peer)  # A target that the user has removed must not be used again.
            sync_notifications(peer)

    def queue_messages(self, peer: LocalPeer) -> list[str]:
        """Queue the local targets for the user's machines that lack them."""
        from peer.extensions.chat.notifier_exchange import publish_state

        return publish_state(peer)

    def describe_start(
        self, peer: LocalPeer, tasks: Sequence[Task], *, is_confirmed: bool
    ) -> tuple[Row, list[str]]:
        """Say which machines notify the user while this one is off."""
        from peer.extensions.chat.views import summarize_notifiers

        notifiers = summarize_notifiers(peer, tasks, is_confirmed=is_confirmed)
        return {"notifiers": notifiers}, notifiers.summary.splitlines()
