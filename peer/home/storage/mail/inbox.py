"""The queries of `peer.bus.mail.shared_inbox`: mirrored messages, marks and cursors."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.home.storage.database import NEXT_ITEM_ID_SQL, Store
from peer.home.storage.mail.messages import IN_INBOX_SQL

if TYPE_CHECKING:
    from soma_protocol.messages import Item

MAX_ORPHAN_MARKS = 10_000  # A mark may arrive before its message.
_IS_MAIL = (
    "kind IN ('note', 'question', 'answer', 'alert') AND understood"
    " AND (audience <> 'all' OR NOT (is_local OR auto OR kind = 'answer'))"
)


class InboxStore(Store):
    """The mirrored rows of `item`, and the table `inbox_mark`. Writes require a transaction."""

    def get_last_row_ids(self) -> tuple[int, int]:
        """Return the row ids of the newest item and of the newest mark."""
        sql = "SELECT (SELECT max(row_id) FROM item), (SELECT max(row_id) FROM inbox_mark)"
        [(item_row_id, mark_row_id)] = self._db.read(sql)
        return item_row_id or 0, mark_row_id or 0

    def list_mail_after(self, row_id: int, max_items: int) -> list[int]:
        """Return the row ids of the first sent or received messages after a row."""
        sql = f"SELECT row_id FROM item WHERE row_id > ? AND {_IS_MAIL} ORDER BY row_id LIMIT ?"
        return [row[0] for row in self._db.read(sql, row_id, max_items)]

    def find_history_start(self, max_items: int) -> int:
        """Return the row id after which the newest `max_items` messages follow."""
        sql = f"SELECT row_id FROM item WHERE {_IS_MAIL} ORDER BY row_id DESC LIMIT 1 OFFSET ?"
        row = self._db.read_one(sql, max_items)
        return int(row[0]) if row else 0

    def list_new_updates(self) -> list[str]:
        """Return the ids of the received updates that have not been applied, oldest first."""
        sql = "SELECT row_id, id FROM item WHERE state = 'new' AND kind = 'inbox' AND understood"
        return [item_id for _, item_id in sorted(self._db.read(sql))]

    def add_mirrored(self, item: Item, audience: str, update_id: str, hops: bytes | None) -> bool:
        """Store a message with the key and the time of its update, and return whether it is new.

        Args:
            item: The message.
            audience: The full address of the machine to which it was addressed.
            update_id: The id of the received item that has brought it.
            hops: The update's `hops` as JSON, or None if the message's author has sent it.
        """
        head = item.head
        return bool(
            self._db.write(
                "INSERT OR IGNORE INTO item (row_id, id, is_local, author, audience, kind, thread,"
                " auto, depth, understood, data, priority, hops, stream_row_id, state, stored_at,"
                f" processed_at) SELECT {NEXT_ITEM_ID_SQL}, ?, 0, ?, ?, ?, ?, ?, ?, 1, ?, ?, ?,"
                " stream_row_id, 'processed', stored_at, stored_at FROM item WHERE id = ?",
                item.id,
                head.author,
                audience,
                head.kind,
                head.thread or head.re or item.id,
                int(head.auto),
                head.depth,
                item.data,
                head.priority,
                hops,
                update_id,
            )
        )

    def add_marks(self, item_ids: Iterable[str], *, is_answered: bool) -> None:
        """Store another machine's marks. `list_marked_unread` then finds their messages."""
        self._db.write_many(
            "INSERT OR IGNORE INTO inbox_mark (item, is_answered, is_local) VALUES (?, ?, 0)",
            [(item_id, int(is_answered)) for item_id in item_ids],
        )

    def list_marked_unread(self) -> list[int]:
        """Return the row ids of the unread messages that were read on another machine."""
        rows = self._db.read(
            f"SELECT row_id FROM item WHERE {IN_INBOX_SQL} AND item.read_at IS NULL"
            " AND EXISTS (SELECT 1 FROM inbox_mark WHERE inbox_mark.item = item.id)"
        )
        return [row[0] for row in rows]

    def list_read_after(self, mark_row_id: int) -> list[str]:
        """Return the ids of the messages that were read on this machine since an earlier mark."""
        sql = "SELECT item FROM inbox_mark WHERE row_id > ? AND is_local"
        return [row[0] for row in self._db.read(sql, mark_row_id)]

    def has_answered_mark(self, item_id: str) -> bool:
        """Return whether another machine has reported that a question is answered."""
        sql = "SELECT 1 FROM inbox_mark WHERE item = ? AND is_answered"
        return self._db.read_one(sql, item_id) is not None

    def prune_marks(self) -> None:
        """Delete the old marks whose message is not stored."""
        self._db.write(
            "DELETE FROM inbox_mark WHERE row_id <= (SELECT max(row_id) FROM inbox_mark) - ?"
            " AND item NOT IN (SELECT id FROM item)",
            MAX_ORPHAN_MARKS,
        )
