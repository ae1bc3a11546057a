"""How long messages of mine are offered where their writer chose that.

Terms are counted in what this home has lived (`Context.lived_ms`), never by the wall clock: no
wrong date ends one. Messages without a term of their own follow the days of `retention`. Writers
stand inside a transaction. Not here: what happens to pages (`peer.tick.retention`).
"""

from __future__ import annotations

from peer.storage.database import Database
from peer.storage.retention import COUNT_NON_RELAY_SQL, AgeCutoff, PageRef

_OPEN_PAGE = "due_ms IS NOT NULL AND covered_at IS NULL"
_UNDELIVERED_ITEM = "due_ms IS NOT NULL AND state IN ('waiting', 'paged')"


class ExpiryStore:
    """`due_ms` of `item` and `own_page`."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def set_page_deadline(self, page_id: int, row_ids: list[int], due_ms: int) -> None:
        """A page is offered until its last item need not be, and so are those without a term."""
        self._db.write("UPDATE own_page SET due_ms = ? WHERE n = ?", due_ms, page_id)
        self._db.write_many(
            "UPDATE item SET due_ms = ? WHERE n = ? AND due_ms IS NULL",
            [(due_ms, n) for n in row_ids],
        )

    def get_next_deadline_ms(self) -> int | None:
        """When the first of them ends; None where there is none."""
        rows = self._db.read_cached(
            f"SELECT min(due_ms) FROM own_page WHERE {_OPEN_PAGE} UNION ALL"
            " SELECT min(due_ms) FROM item WHERE due_ms IS NOT NULL AND state = 'waiting'"
        )
        return min((row[0] for row in rows if row[0] is not None), default=None)

    def list_overdue_pages(self, lived_ms: int) -> list[PageRef]:
        """Open pages all of whose messages are past their term."""
        rows = self._db.read(
            f"SELECT n, epoch, audience, seq FROM own_page WHERE {_OPEN_PAGE} AND due_ms <= ?"
            " AND audience <> 'all' ORDER BY n",
            lived_ms,
        )
        return [PageRef(*row) for row in rows]

    def expire_overdue(self, lived_ms: int, now_ms: int) -> dict[str, int]:
        """Messages past their term that nobody received are offered no more: how many, to whom."""
        open_ = (
            f"EXISTS (SELECT 1 FROM own_page WHERE own_page.{_OPEN_PAGE} AND own_page.due_ms <= ?1"
            " AND (epoch, audience, seq) = (item.epoch, item.audience, item.seq))"
        )
        which = (
            f"{_UNDELIVERED_ITEM} AND due_ms <= ?1 AND mine = 1 AND (state = 'waiting' OR {open_})"
        )
        told = self._db.read(
            f"SELECT audience, {COUNT_NON_RELAY_SQL} FROM item WHERE {which} GROUP BY audience",
            lived_ms,
        )
        if told:
            self._db.write(
                f"UPDATE item SET state = 'expired', expired_at = ?2 WHERE {which}",
                lived_ms,
                now_ms,
            )
        return {audience: count for audience, count in told if count}

    def expire_with_attachment(self, sha256: str, lived_ms: int) -> None:
        """A file of mine is lost: what names it and was not received ends now, and nothing else.

        What shares a page with it waits for another one.
        """
        names = "SELECT item FROM attachment WHERE sha256 = ?1"
        pages = self._db.read(
            "SELECT DISTINCT own_page.n FROM own_page JOIN item ON (own_page.epoch,"
            " own_page.audience, own_page.seq) = (item.epoch, item.audience, item.seq)"
            " WHERE covered_at IS NULL AND own_page.audience <> 'all' AND mine = 1"
            f" AND item.id IN ({names})",
            sha256,
        )
        self._db.write(
            "UPDATE item SET due_ms = ?2 WHERE mine = 1 AND audience <> 'all'"
            f" AND state IN ('waiting', 'paged') AND id IN ({names})",
            *(sha256, lived_ms),
        )
        for (page,) in pages:
            self._db.write("UPDATE own_page SET due_ms = ? WHERE n = ?", lived_ms, page)
            self._db.write(
                "UPDATE item SET state = 'waiting', epoch = NULL, seq = NULL, place = NULL"
                f" WHERE mine = 1 AND state = 'paged' AND id NOT IN ({names})"
                " AND (epoch, audience, seq) = (SELECT epoch, audience, seq FROM own_page"
                " WHERE n = ?2)",
                *(sha256, page),
            )

    def count_unacknowledged(self, cutoff: AgeCutoff) -> dict[str, int]:
        """Messages of that age that no receipt covers, and that are still offered, by audience."""
        rows = self._db.read(
            "SELECT audience, count(*) FROM item WHERE mine = 1 AND audience <> 'all'"
            " AND kind <> 'relay' AND n <= ?1"
            " AND (state = 'waiting' OR (state = 'paged' AND EXISTS (SELECT 1 FROM own_page"
            " WHERE covered_at IS NULL AND audience = item.audience AND epoch = item.epoch"
            " AND seq = item.seq))) GROUP BY audience",
            cutoff.item,
        )
        return dict(rows)

    def count_expired(self, audience: str) -> int:
        """How many messages to somebody expired and were not put away yet."""
        row = self._db.read_one(
            f"SELECT {COUNT_NON_RELAY_SQL} FROM item WHERE mine = 1 AND state = 'expired' AND audience = ?",
            audience,
        )
        return 0 if row is None else int(row[0] or 0)
