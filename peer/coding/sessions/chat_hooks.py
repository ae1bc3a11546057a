"""Notify the user of stuck sessions."""

from __future__ import annotations

from peer.channels.notification import ChatHooks, Notification
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
from peer.home.local_peer import LocalPeer


class SessionChatHooks(ChatHooks):
    """The hooks of this extension."""

    def summarize_news(self, peer: LocalPeer) -> str:
        return str(sum(peer.home[AgentSessionStore].list_alert_times(peer.clock.wall_ms())))

    def revise_notifications(
        self, peer: LocalPeer, notifications: list[Notification]
    ) -> list[Notification]:
        return list(map(_date_if_stuck, notifications))


def _date_if_stuck(notification: Notification) -> Notification:
    """Make each time that a session is stuck a notification of its own."""
    item = notification.item
    if item is None or item.kind != "stuck_session":
        return notification
    return notification._replace(key=f"{item.kind}:{item.subject}:{item.since}")
