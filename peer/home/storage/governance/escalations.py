"""Store the escalations sent to stewards and, in a steward's mailbox, those received.

A mailbox keeps one current item per author and topic. `peer.trust.governance.escalations` decides
when to escalate.
"""

from __future__ import annotations

from peer.home.storage.database import Store
from soma_protocol.records import NamedTuple


class SentEscalation(NamedTuple):
    """A record that a local problem was reported to a steward's inbox (mailbox).

    Attributes:
        key: The problem's key.
        mailbox: The mailbox that received it.
        since_ms: The wall-clock time at which the problem was opened.
        last_sent_ms: The home's age when it was last sent.
        report_count: How often it was sent.
    """

    key: str
    mailbox: str
    since_ms: int
    last_sent_ms: int
    report_count: int


class EscalationTopic(NamedTuple):
    """The latest message that a steward received from one peer about one problem or request.

    Attributes:
        author: The peer's full address.
        topic: Identifies the problem or request among those of the author.
        item: The id of the latest item.
        resolved: Whether that item reports the problem as resolved.
        row_id: That item's row id.
    """

    author: str
    topic: str
    item: str
    resolved: bool
    row_id: int


class EscalationStore(Store):
    """Problems reported to stewards (escalations), and the latest received report on each.

    Uses the tables `sent_escalation` and `received_escalation`. Writes require a transaction.
    """

    def list_sent(self) -> list[SentEscalation]:
        """Return the problems that were reported to stewards and not yet reported as resolved."""
        rows = self._db.read_cached(
            "SELECT key, mailbox, since_ms, last_sent_ms, report_count FROM sent_escalation"
            " ORDER BY key, mailbox"
        )
        return [SentEscalation(*row) for row in rows]

    def record_sent(self, escalation: SentEscalation) -> None:
        """Record that a problem was reported to a steward, for the first time or again."""
        self._db.write("INSERT OR REPLACE INTO sent_escalation VALUES (?, ?, ?, ?, ?)", *escalation)

    def delete_sent(self, key: str, mailbox: str) -> None:
        """Forget a reported problem after the steward was told that it is resolved."""
        self._db.write("DELETE FROM sent_escalation WHERE key = ? AND mailbox = ?", key, mailbox)

    def has_item(self, item_id: str, kind: str, audience: str) -> bool:
        """Return whether a stored item has the given id, kind and audience.

        Args:
            item_id: The item's id.
            kind: The expected kind.
            audience: The expected recipient's address, or `all`.
        """
        return bool(
            self._db.read_one(
                "SELECT 1 FROM item WHERE id = ? AND kind = ? AND audience = ?",
                item_id,
                kind,
                audience,
            )
        )

    def has_all_clear(self, author: str, alert_id: str) -> bool:
        """Return whether an author's resolution of an alert has been received."""
        row = self._db.read_one(
            "SELECT 1 FROM item WHERE thread = ? AND thread <> id AND +author = ?"
            " AND +kind = 'alert' AND +state IN ('new', 'processed')"
            " AND json_extract(CAST(data AS TEXT), '$.re') = thread"
            " AND json_extract(CAST(data AS TEXT), '$.body.severity') = 'info' LIMIT 1",
            alert_id,
            author,
        )
        return row is not None

    def get_author(self, item_id: str) -> str | None:
        """Return the address of an item's author, or None if the item is not stored."""
        row = self._db.read_one("SELECT author FROM item WHERE id = ?", item_id)
        return None if row is None else str(row[0])

    def update_topic(
        self, author: str, topic: str, item_id: str, *, resolved: bool, now_ms: int
    ) -> None:
        """Make an item the latest report on a peer's problem, and mark the previous one as read.

        Args:
            author: The full address of the item's author.
            topic: Identifies the problem or request.
            item_id: The new item.
            resolved: Whether the item reports the problem as resolved.
            now_ms: The wall-clock time.
        """
        self._db.write(
            "UPDATE item SET read_at = ? WHERE read_at IS NULL AND id <> ? AND id IN"
            " (SELECT item FROM received_escalation WHERE author = ? AND topic IN (?, ?))",
            now_ms,
            item_id,
            author,
            topic,
            topic.removeprefix("escalation:"),  # The request that the item withdraws, if any.
        )
        self._db.write(
            "INSERT OR REPLACE INTO received_escalation VALUES (?, ?, ?, ?)",
            author,
            topic,
            item_id,
            resolved,
        )

    def is_approval_withdrawn(self, message_id: str) -> bool:
        """Return whether the author of a received `request` has withdrawn it since (ASK-18)."""
        sql = (
            "SELECT 1 FROM item AS message JOIN received_escalation AS request"
            " ON request.author = message.author AND request.item = message.id"
            " JOIN received_escalation AS report"
            " ON report.author = request.author AND report.topic = 'escalation:' || request.topic"
            " WHERE message.id = ? AND report.resolved"
            " AND message.row_id < (SELECT row_id FROM item WHERE id = report.item)"
        )
        return self._db.read_one(sql, message_id) is not None

    def list_topics(self, kind: str) -> list[EscalationTopic]:
        """Return the latest report on each problem (`escalation`) or `request`, oldest first."""
        rows = self._db.read(  # CROSS JOIN makes SQLite start from the few topics.
            "SELECT latest.author, topic, latest.item, resolved, item.row_id"
            " FROM received_escalation AS latest"
            " CROSS JOIN item ON item.id = latest.item WHERE item.kind = ? ORDER BY item.row_id",
            kind,
        )
        return [EscalationTopic(row[0], row[1], row[2], bool(row[3]), row[4]) for row in rows]
