"""The queries that link messages and requests."""

from __future__ import annotations

from collections.abc import Sequence

from peer.agents.turns.causes import MESSAGE_KINDS
from peer.agents.turns.store import LINKED
from peer.home.storage.database import Store, make_placeholders
from peer.home.storage.mail.messages import IN_INBOX_SQL


class RequestStore(Store):
    """Read access to the database of an agent, a copy or a host."""

    def list_request_ids(self, prefix: str) -> list[str]:
        """Return up to two ids of requests that have a prefix."""
        sql = "SELECT id FROM request WHERE id BETWEEN ? AND ? LIMIT 2"
        return [str(row[0]) for row in self._db.read(sql, prefix, f"{prefix}\uffff")]

    def find_receiving_request(self, item_id: str, kind: str) -> str:
        """Return the id of the request that has an item of some kind as a cause, or ""."""
        row = self._db.read_one(
            "SELECT request_id FROM turn_cause WHERE kind IN ('message', ?, ?) AND subject = ?",
            LINKED,
            kind,
            item_id,
        )
        return str(row[0]) if row else ""

    def list_child_ids(self, parent_id: str, requester: str) -> list[str]:
        """Return the requests that an agent, given by its address, has made for one of its own."""
        rows = self._db.read(
            "SELECT id FROM request WHERE parent_id = ? AND parent_id <> '' AND requester = ?"
            " ORDER BY added_at",
            parent_id,
            requester,
        )
        return [str(row[0]) for row in rows]

    def list_reply_ids(self, item_id: str, thread: str) -> list[str]:
        """Return the later messages of a thread that reply to a stored item, oldest first."""
        rows = self._db.read(
            "SELECT id FROM item WHERE thread IN (?1, ?2) AND thread <> id"
            f" AND row_id > (SELECT row_id FROM item WHERE id = ?1) AND kind IN {MESSAGE_KINDS}"
            " AND json_extract(CAST(data AS TEXT), '$.re') = ?1 ORDER BY +row_id",
            item_id,
            thread,
        )
        return [str(row[0]) for row in rows]

    def count_unread(self, authors: Sequence[str]) -> int:
        """Count the unread messages in the inbox that come from some addresses."""
        return self._db.read_int(
            f"SELECT count(*) FROM item WHERE {IN_INBOX_SQL} AND read_at IS NULL"
            f" AND author IN ({make_placeholders(authors)})",
            *authors,
        )

    def list_unread_ids(self, authors: Sequence[str], offset: int, limit: int) -> list[str]:
        """Return some of the messages that `count_unread` counts, newest first."""
        rows = self._db.read(
            f"SELECT id FROM item WHERE {IN_INBOX_SQL} AND read_at IS NULL"
            f" AND author IN ({make_placeholders(authors)}) ORDER BY +row_id DESC LIMIT ? OFFSET ?",
            *authors,
            limit,
            offset,
        )
        return [str(row[0]) for row in rows]
