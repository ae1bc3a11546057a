"""The tasks' part in notifications and in a chat."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from peer.channels.notification import Activity, ChatCommand, ChatHooks, Notification
from peer.coding.tasks.chat import LABEL
from peer.home.local_peer import LocalPeer
from soma_protocol import DAY_MS

_SUMMARIZE_TASKS = (
    "SELECT count(*), total(since_ms) FROM task"
    " WHERE (state = 'review' OR state = 'needs_input' OR state = 'failed')"
    " UNION ALL SELECT coalesce(max(row_id), 0), 0 FROM task"
    " UNION ALL SELECT coalesce(max(rowid), 0), 0 FROM task_standby"
    " UNION ALL SELECT count(*) > 0, total(row_id * (instr(options, ?) > 0)) FROM task"
    " WHERE (state = 'open' OR state = 'running' OR state = 'merging')"
)


class TaskChatHooks(ChatHooks):
    """The hooks of this extension."""

    def summarize_news(self, peer: LocalPeer) -> str:
        """Cover the tasks that need the user, new ones, and the end of all or of a chat's task."""
        rows = peer.home.db.read(_SUMMARIZE_TASKS, f'"{LABEL}"')
        return " ".join(f"{count}:{total:.0f}" for count, total in rows)

    def revise_notifications(
        self, peer: LocalPeer, notifications: list[Notification]
    ) -> list[Notification]:
        from peer.coding.tasks.chat.notifications import add_task_notifications

        return list(add_task_notifications(peer, notifications))

    def assess_activity(self, peer: LocalPeer) -> Activity:
        from peer.coding.tasks.chat import stalls

        return Activity(stalls.may_stall(peer), stalls.lacks_standby(peer))

    def list_directories(self, peer: LocalPeer) -> Sequence[str]:
        from peer.coding.tasks.storage.store import TaskStore
        from peer.coding.tasks.task_secrets import list_task_directories

        recent = peer.home[TaskStore].list_recent(peer.clock.wall_ms() - DAY_MS)
        return list_task_directories(peer, *recent)

    def describe_work(self, peer: LocalPeer) -> str:
        from peer.coding.tasks.chat.commands import describe_open_tasks

        return describe_open_tasks(peer)

    def list_commands(self) -> Mapping[str, ChatCommand]:
        from peer.coding.tasks.chat.commands import COMMANDS

        return COMMANDS
