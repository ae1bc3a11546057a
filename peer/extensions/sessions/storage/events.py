"""Record what sessions do with received messages, for `peer message trace`.

The stores that route messages, record wake-ups and mark messages as read add an event in the same
transaction as their own change. `peer.home.storage.mail.message_events` reads the events.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.home.storage.database import Store
from peer.home.storage.mail.message_events import READ


class SessionEventStore(Store):
    """Adds the events of received messages. Writes require a transaction."""

    def add(self, item_id: str, event: str, session_id: int, now_ms: int, reason: str = "") -> None:
        """Record an event of a received message. An id that names no such message is ignored.

        Args:
            item_id: The message's id.
            event: One of `EVENT_TYPES`. It replaces an earlier one of this type and session.
            session_id: The session, or 0 if there is none.
            now_ms: The wall-clock time.
            reason: For `WITHHELD`, the code of the reason.
        """
        self._db.write(
            "INSERT OR REPLACE INTO message_event"
            " SELECT id, ?, coalesce((SELECT name FROM agent_session WHERE id = ?), ''), ?, ?,"
            " CASE WHEN audience NOT IN ('all', author) THEN author END,"
            " audience NOT IN ('all', author) FROM item WHERE id = ? AND is_local = 0",
            event,
            session_id,
            reason,
            now_ms,
            item_id,
        )

    def add_reads(self, row_ids: Iterable[int], now_ms: int) -> None:
        """Record that messages are being read, if they are unread and a session was involved."""
        for row_id in row_ids:
            row = self._db.read_one(
                "SELECT id, shown_to FROM item JOIN agent_inbox ON agent_inbox.item = id"
                " WHERE row_id = ? AND read_at IS NULL"
                " AND EXISTS (SELECT 1 FROM message_event WHERE message_event.item = id)",
                row_id,
            )
            if row is not None:
                self.add(row[0], READ, row[1] or 0, now_ms)
