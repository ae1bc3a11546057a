"""The queries that link messages and turns. Those for recent requests read no old rows."""

from __future__ import annotations

from collections.abc import Sequence

from peer.agents.turns.causes import MESSAGE_KINDS
from peer.home.storage.database import Store, make_placeholders
from peer.home.storage.mail.messages import IN_INBOX_SQL

_SENDING = "SELECT journal_id FROM journal_entry WHERE kind IN ('item', 'notice')"


class RequestStore(Store):
    """Read access to the database of an agent, a copy or a host. Times are Unix milliseconds."""

    def find_sending_journal(self, item_id: str) -> int | None:
        """Return the journal whose turn has sent an item, or None."""
        row = self._db.read_one(f"{_SENDING} AND result = ?", item_id) or self._db.read_one(
            f"{_SENDING} AND instr(result, ' ') AND instr(result, ?)", item_id
        )
        return int(row[0]) if row else None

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

    def list_turn_starts(self, until_ms: int, limit: int) -> list[tuple[int, int]]:
        """Return the start and the journal of the latest turns up to a time, newest first."""
        rows = self._db.read(
            "SELECT started_at, journal_id FROM turn WHERE started_at <= ?"
            " ORDER BY started_at DESC LIMIT ?",
            until_ms,
            limit,
        )
        return [(int(at), int(journal_id)) for at, journal_id in rows]

    def list_mail(
        self, addresses: Sequence[str], until_ms: int, limit: int
    ) -> list[tuple[int, str]]:
        """Return the time and id of the latest messages from or to some peers, newest first."""
        places = make_placeholders(addresses)
        rows = self._db.read(
            f"SELECT stored_at, id FROM item WHERE kind IN {MESSAGE_KINDS} AND stored_at <= ?"
            f" AND (author IN ({places}) OR audience IN ({places})) AND state <> 'cancelled'"
            " AND NOT (auto AND audience = 'all') ORDER BY row_id DESC LIMIT ?",
            until_ms,
            *addresses,
            *addresses,
            limit,
        )
        return [(int(at), str(item_id)) for at, item_id in rows]
