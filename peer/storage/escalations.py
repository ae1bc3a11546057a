"""What mailboxes of stewards were told, and in such a mailbox what it was told, once a matter.

Writers stand inside a transaction. Not here: when something is told
(`peer.governance.escalations`).
"""

from __future__ import annotations

from typing import NamedTuple

from peer.storage.database import Database


class SentEscalation(NamedTuple):
    """A concern of mine that a mailbox was told of; `last_ms`: what this home had lived then."""

    key: str
    mailbox: str
    since_ms: int
    last_ms: int
    times: int


class EscalationTopic(NamedTuple):
    """The newest item of an author about one matter, and its row."""

    author: str
    name: str
    item: str
    resolved: bool
    row_id: int


class EscalationStore:
    """The tables `reported` and `matter`."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def list_sent(self) -> list[SentEscalation]:
        """Whatever mailboxes were told and have not heard the end of."""
        rows = self._db.read_cached(
            "SELECT key, mailbox, since, last_ms, times FROM reported ORDER BY key, mailbox"
        )
        return [SentEscalation(*row) for row in rows]

    def record_sent(self, escalation: SentEscalation) -> None:
        """A mailbox was told, perhaps again."""
        self._db.write("INSERT OR REPLACE INTO reported VALUES (?, ?, ?, ?, ?)", *escalation)

    def delete_sent(self, key: str, mailbox: str) -> None:
        """A mailbox was told that it is over."""
        self._db.write("DELETE FROM reported WHERE key = ? AND mailbox = ?", key, mailbox)

    def has_item(self, item_id: str, kind: str, audience: str) -> bool:
        """Whether an item of this kind went to this audience."""
        return bool(
            self._db.read_one(
                "SELECT 1 FROM item WHERE id = ? AND kind = ? AND audience = ?",
                *(item_id, kind, audience),
            )
        )

    def get_author(self, item_id: str) -> str | None:
        """Who wrote an item; None where it is not here."""
        row = self._db.read_one("SELECT author FROM item WHERE id = ?", item_id)
        return None if row is None else str(row[0])

    def update_topic(
        self, author: str, name: str, item_id: str, *, resolved: bool, now_ms: int
    ) -> None:
        """An item says what there is to know of a matter; what said so before counts as read."""
        self._db.write(
            "UPDATE item SET read_at = ? WHERE read_at IS NULL AND id <> ? AND id ="
            " (SELECT item FROM matter WHERE author = ? AND name = ?)",
            *(now_ms, item_id, author, name),
        )
        self._db.write(
            "INSERT OR REPLACE INTO matter VALUES (?, ?, ?, ?)", author, name, item_id, resolved
        )

    def list_topics(self, kind: str) -> list[EscalationTopic]:
        """The newest items about the matters of a kind (`escalation`, `request`), oldest first."""
        rows = self._db.read(  # CROSS: from the few matters, not from all items
            "SELECT matter.author, name, matter.item, over, item.n FROM matter CROSS JOIN item"
            " ON item.id = matter.item WHERE item.kind = ? ORDER BY item.n",
            kind,
        )
        return [EscalationTopic(row[0], row[1], row[2], bool(row[3]), row[4]) for row in rows]
