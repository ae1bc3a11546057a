"""Store the events of direct messages in agent sessions, for `peer message trace`.

The extension that passes a received message to an agent adds its events. Receipts carry them to the
author, whose home stores them for the sent message. Times are wall-clock milliseconds.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.home.storage.database import Store
from soma_protocol.records import NamedTuple

ROUTED = "routed"
WITHHELD = "withheld"
WAKE_FAILED = "wake-failed"
WOKEN = "woken"
CONTINUED = "continued"
READ = "read"
# Events with the same time are listed in this order.
EVENT_TYPES = (ROUTED, WITHHELD, WAKE_FAILED, WOKEN, CONTINUED, READ)


class MessageEvent(NamedTuple):
    """A step in the handling of a message by its recipient's sessions.

    Attributes:
        event: One of `EVENT_TYPES`.
        at: When it happened.
        session: The session's name, or "" if it is unknown or no session was involved.
        reason: For `WITHHELD`, the code of the reason.
    """

    event: str
    at: int
    session: str = ""
    reason: str = ""


class MessageEventStore(Store):
    """The session events of received and sent messages. Writes require a transaction."""

    def list_events(self, item_id: str) -> list[MessageEvent]:
        """Return the events of a received or sent message, oldest first."""
        rows = self._db.read(
            "SELECT event, at, session, reason FROM message_event WHERE item = ?", item_id
        )
        events = [MessageEvent(*row) for row in rows]
        return sorted(events, key=lambda event: (event.at, EVENT_TYPES.index(event.event)))

    def list_recent_messages(self, author: str, max_items: int) -> list[str]:
        """Return the ids of an author's messages with the latest events, newest first."""
        rows = self._db.read(
            "SELECT id FROM message_event CROSS JOIN item ON id = message_event.item"
            " WHERE report_to = ? GROUP BY id ORDER BY max(at) DESC, row_id DESC LIMIT ?",
            author,
            max_items,
        )
        return [row[0] for row in rows]

    def list_unreported_authors(self) -> list[str]:
        """Return the authors of the messages that have events since `mark_reported`, sorted."""
        rows = self._db.read_cached("SELECT report_to FROM message_event WHERE unreported")
        return sorted({row[0] for row in rows})

    def mark_reported(self) -> None:
        """Record that the receipts for all events so far have been scheduled."""
        self._db.write("UPDATE message_event SET unreported = 0 WHERE unreported")

    def replace_reported(self, item_id: str, events: Sequence[MessageEvent]) -> None:
        """Store the events that a recipient reports for a sent message, instead of earlier ones."""
        self._db.write("DELETE FROM message_event WHERE item = ?", item_id)
        self._db.write_many(
            "INSERT OR REPLACE INTO message_event VALUES (?, ?, ?, ?, ?, NULL, 0)",
            [(item_id, event.event, event.session, event.reason, event.at) for event in events],
        )

    def get_sent_time(self, item_id: str, recipient: str) -> int | None:
        """Return when a message was written, or None unless the local peer sent it to this peer."""
        row = self._db.read_one(
            "SELECT stored_at FROM item WHERE id = ? AND is_local = 1 AND audience = ?",
            item_id,
            recipient,
        )
        return None if row is None else int(row[0])

    def prune(self) -> None:
        """Delete the events of deleted messages."""
        self._db.write("DELETE FROM message_event WHERE item NOT IN (SELECT id FROM item)")
