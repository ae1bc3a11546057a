"""Expire outgoing messages early, because their attachments are lost.

Deadlines are measured in the home's age (`LocalPeer.age_ms`), so a wrong wall clock never expires a
message. All other messages are handled by `peer.home.storage.mail.retention`,
and the removal of pages by `peer.service.tick.retention`.
"""

from __future__ import annotations

from peer.home.storage.database import Store
from peer.home.storage.mail.retention import COUNT_NON_RELAY_SQL, AgeCutoff, PageRef
from peer.home.storage.statistics import IS_REPORTED_SQL

_OPEN_PAGE = "due_ms IS NOT NULL AND acknowledged_at IS NULL"
_UNDELIVERED_ITEM = "due_ms IS NOT NULL AND state IN ('waiting', 'paged')"


class ExpiryStore(Store):
    """The delivery deadlines of outgoing items and pages.

    Uses the `due_ms` columns of `item` and `outgoing_page`. Writes require a transaction.
    """

    def get_next_deadline_ms(self) -> int | None:
        """Return the home's age at which the next message expires, or None."""
        rows = self._db.read_cached(
            f"SELECT min(due_ms) FROM outgoing_page WHERE {_OPEN_PAGE} UNION ALL"
            " SELECT min(due_ms) FROM item WHERE due_ms IS NOT NULL AND state = 'waiting'"
        )
        return min((row[0] for row in rows if row[0] is not None), default=None)

    def list_overdue_pages(self, age_ms: int) -> list[PageRef]:
        """Return the unacknowledged pages whose deadline has passed at the given home age."""
        rows = self._db.read(
            f"SELECT row_id, epoch, audience, seq FROM outgoing_page WHERE {_OPEN_PAGE}"
            " AND due_ms <= ? AND audience <> 'all' ORDER BY row_id",
            age_ms,
        )
        return [PageRef(*row) for row in rows]

    def expire_overdue(self, age_ms: int, now_ms: int) -> dict[str, int]:
        """Mark unacknowledged messages as expired once their deadline has passed.

        Args:
            age_ms: The home's age.
            now_ms: The wall-clock time, recorded as the time of expiry.

        Returns:
            The number of expired messages, by recipient.
        """
        in_overdue_page = (
            f"EXISTS (SELECT 1 FROM outgoing_page WHERE outgoing_page.{_OPEN_PAGE}"
            " AND outgoing_page.due_ms <= ?1 AND (epoch, audience, seq) = (item.epoch,"
            " item.audience, item.seq))"
        )
        condition = (
            f"{_UNDELIVERED_ITEM} AND due_ms <= ?1 AND is_local = 1 AND (state = 'waiting' OR "
            f"{in_overdue_page})"
        )
        counts = self._db.read(
            f"SELECT audience, {COUNT_NON_RELAY_SQL} FROM item WHERE {condition} GROUP BY audience",
            age_ms,
        )
        if counts:
            self._db.write(
                f"UPDATE item SET state = 'expired', expired_at = ?2 WHERE {condition}",
                age_ms,
                now_ms,
            )
        return {audience: count for audience, count in counts if count}

    def expire_with_attachment(self, sha256: str, age_ms: int) -> None:
        """Make the unacknowledged messages that need a lost attachment overdue.

        Other messages in the same pages are requeued.
        """
        affected_items = "SELECT item FROM attachment WHERE sha256 = ?1"
        pages = self._db.read(
            "SELECT DISTINCT outgoing_page.row_id FROM outgoing_page JOIN item"
            " ON (outgoing_page.epoch, outgoing_page.audience, outgoing_page.seq) = (item.epoch,"
            " item.audience, item.seq) WHERE acknowledged_at IS NULL"
            " AND outgoing_page.audience <> 'all' AND is_local = 1"
            f" AND item.id IN ({affected_items})",
            sha256,
        )
        self._db.write(
            "UPDATE item SET due_ms = ?2 WHERE is_local = 1 AND audience <> 'all'"
            f" AND state IN ('waiting', 'paged') AND id IN ({affected_items})",
            sha256,
            age_ms,
        )
        for (page_id,) in pages:
            self._db.write("UPDATE outgoing_page SET due_ms = ? WHERE row_id = ?", age_ms, page_id)
            self._db.write(
                "UPDATE item SET state = 'waiting', epoch = NULL, seq = NULL, position = NULL"
                f" WHERE is_local = 1 AND state = 'paged' AND id NOT IN ({affected_items})"
                " AND (epoch, audience, seq) = (SELECT epoch, audience, seq FROM outgoing_page"
                " WHERE row_id = ?2)",
                sha256,
                page_id,
            )

    def count_unacknowledged(self, cutoff: AgeCutoff) -> dict[str, int]:
        """Count the messages older than a cutoff that are still being resent, by recipient."""
        rows = self._db.read(
            "SELECT audience, count(*) FROM item WHERE is_local = 1 AND audience <> 'all'"
            f" AND {IS_REPORTED_SQL}"
            " AND row_id <= ?1"
            " AND (state = 'waiting' OR (state = 'paged' AND EXISTS (SELECT 1 FROM outgoing_page"
            " WHERE acknowledged_at IS NULL AND audience = item.audience AND epoch = item.epoch"
            " AND seq = item.seq))) GROUP BY audience",
            cutoff.item_row_id,
        )
        return dict(rows)

    def count_expired(self, audience: str) -> int:
        """Count the expired messages to a recipient that the user has not dismissed."""
        return self._db.read_int(
            f"SELECT {COUNT_NON_RELAY_SQL} FROM item WHERE is_local = 1 AND state = 'expired' AND "
            "audience = ?",
            audience,
        )
