"""The part of tasks and of stuck sessions in notifications and in a chat."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from peer.channels.notification import Activity, ChatCommand, ChatHooks, Notification
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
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


class CodingChatHooks(ChatHooks):
    """The news about sessions and tasks, and the commands for tasks."""

    def summarize_news(self, peer: LocalPeer) -> str:
        """Cover stuck sessions, new and waiting tasks, and the end of all or of a chat's task."""
        alerts = sum(peer.home[AgentSessionStore].list_alert_times(peer.clock.wall_ms()))
        rows = peer.home.db.read(_SUMMARIZE_TASKS, f'"{LABEL}"')
        return " ".join([str(alerts), *(f"{count}:{total:.0f}" for count, total in rows)])

    def revise_notifications(
        self, peer: LocalPeer, notifications: list[Notification]
    ) -> list[Notification]:
        from peer.coding.tasks.chat.notifications import add_task_notifications

        return list(add_task_notifications(peer, list(map(_date_if_stuck, notifications))))

    def assess_activity(self, peer: LocalPeer) -> Activity:
        from peer.coding.tasks.chat import stalls

        return Activity(stalls.may_stall(peer), stalls.lacks_standby(peer))

    def list_directories(self, peer: LocalPeer) -> Sequence[str]:
        from peer.coding.tasks.storage.store import TaskStore
        from peer.coding.tasks.task_secrets import list_task_directories

        recent = peer.home[TaskStore].list_recent(peer.clock.wall_ms() - DAY_MS)
        return list_task_directories(peer, *recent)

    def list_commands(self) -> Mapping[str, ChatCommand]:
        from peer.coding.tasks.chat.commands import COMMANDS

        return COMMANDS


def _date_if_stuck(notification: Notification) -> Notification:
    """Make each time that a session is stuck a notification of its own."""
    item = notification.item
    if item is None or item.kind != "stuck_session":
        return notification
    return notification._replace(key=f"{item.kind}:{item.subject}:{item.since}")
