"""Find and delete old rows, so that a home does not grow without bound.

Age is counted in days of the home's own age, never by the wall clock, so one wrong date cannot make
everything old. The retention periods are chosen by `peer.service.tick.retention`.

A stream's *floor* is the lowest sequence number still available. Recipients stop waiting for pages
below it.
"""

from __future__ import annotations

from peer.home.extension_points import list_hooks
from peer.home.storage.database import NEXT_ITEM_ID_SQL, NEXT_PAGE_ID_SQL, Store
from peer.home.storage.hooks import StorageHooks
from peer.home.storage.lasting_sql import LASTING_ITEM_SQL
from peer.home.storage.mail.erasures import strip_content
from peer.home.storage.mail.messages import IN_INBOX_SQL
from peer.home.storage.mail.sent import WITHDRAWN
from peer.home.storage.statistics import IS_REPORTED_SQL
from soma_protocol.records import NamedTuple


class AgeCutoff(NamedTuple):
    """The highest row ids of items and pages on some day; rows up to them are that old."""

    item_row_id: int
    page_row_id: int


class PageRef(NamedTuple):
    """A reference to an outgoing page: its row id and its place in a sequence of pages."""

    row_id: int
    epoch: str
    audience: str
    seq: int


EMPTY_CUTOFF = AgeCutoff(0, 0)
COUNT_NON_RELAY_SQL = f"sum({IS_REPORTED_SQL})"
# A hostile member can start any number of epochs and damage any number of its own files.
MAX_EPOCHS_PER_PEER = 8
MAX_DAMAGED_PER_AUTHOR = 1_000


class RetentionStore(Store):
    """Expiry and pruning for the tables that would otherwise grow forever.

    Writes require a transaction.
    """

    def record_day(self, day: int, days_kept: int) -> None:
        """Record the current row ids as the cutoff for `day`, keeping `days_kept` older cutoffs."""
        self._db.write(
            f"INSERT OR IGNORE INTO age_cutoff SELECT ?, {NEXT_ITEM_ID_SQL} - 1,"
            f" {NEXT_PAGE_ID_SQL} - 1",
            day,
        )
        self._db.write("DELETE FROM age_cutoff WHERE day < ?", day - days_kept)

    def get_cutoff(self, day: int) -> AgeCutoff:
        """Return the highest row ids that existed when the home was `day` days old."""
        row = self._db.read_one(
            "SELECT item_row_id, page_row_id FROM age_cutoff WHERE day <= ? ORDER BY day DESC", day
        )
        return EMPTY_CUTOFF if row is None else AgeCutoff(*row)

    # Outgoing pages.

    def list_overdue_pages(self, cutoff: AgeCutoff) -> list[PageRef]:
        """Return the unacknowledged direct pages older than a cutoff that have no deadline."""
        rows = self._db.read(
            "SELECT row_id, epoch, audience, seq FROM outgoing_page WHERE row_id <= ?"
            " AND acknowledged_at IS NULL AND audience <> 'all' AND due_ms IS NULL ORDER BY row_id",
            cutoff.page_row_id,
        )
        return [PageRef(*row) for row in rows]

    def list_withdrawn_pages(self, cutoff: AgeCutoff) -> list[PageRef]:
        """Return the direct pages older than a cutoff whose items were moved to other pages.

        Their files may still be in the shared folder.
        """
        rows = self._db.read(
            "SELECT row_id, epoch, audience, seq FROM outgoing_page"
            " WHERE row_id <= ? AND acknowledged_at = ? AND audience <> 'all' ORDER BY row_id",
            cutoff.page_row_id,
            WITHDRAWN,
        )
        return [PageRef(*row) for row in rows]

    def expire_messages(self, cutoff: AgeCutoff, now_ms: int) -> dict[str, int]:
        """Mark the unacknowledged messages older than a cutoff as expired.

        A requeued message is exempt, because its new page has its own age.

        Returns:
            The number of expired messages, by recipient.
        """
        in_old_page = (
            "EXISTS (SELECT 1 FROM outgoing_page WHERE acknowledged_at IS NULL AND row_id <= ?2"
            " AND outgoing_page.due_ms IS NULL"
            " AND (epoch, audience, seq) = (item.epoch, item.audience, item.seq))"
        )
        condition = (
            "is_local = 1 AND audience <> 'all'"
            " AND ((state = 'waiting' AND position IS NOT NULL AND row_id <= ?1 AND due_ms IS NULL)"
            f" OR (state = 'paged' AND {in_old_page}))"
        )
        counts = self._db.read(
            f"SELECT audience, {COUNT_NON_RELAY_SQL} FROM item WHERE {condition} GROUP BY audience",
            *cutoff,
        )
        if counts:
            self._db.write(
                f"UPDATE item SET state = 'expired', expired_at = ?3 WHERE {condition}",
                *cutoff,
                now_ms,
            )
        return {audience: count for audience, count in counts if count}

    def collect_acknowledged_pages(self, cutoff: AgeCutoff, due_before_ms: int) -> list[int]:
        """Return the row ids of old acknowledged or withdrawn direct pages, which can be deleted.

        The time of acknowledgement is first copied to their items.

        Args:
            cutoff: Only pages at least this old are returned.
            due_before_ms: A page with its own deadline must have been due by this home age.
        """
        self._db.write(
            "UPDATE item SET processed_at = (SELECT acknowledged_at FROM outgoing_page WHERE"
            " (epoch, audience, seq) = (item.epoch, item.audience, item.seq))"
            " WHERE row_id <= ? AND is_local = 1 AND state = 'paged' AND processed_at IS NULL"
            " AND audience <> 'all'",
            cutoff.item_row_id,
        )
        rows = self._db.read(
            "SELECT row_id FROM outgoing_page WHERE row_id <= ? AND acknowledged_at IS NOT NULL"
            " AND audience <> 'all' AND (due_ms IS NULL OR due_ms <= ?)",
            cutoff.page_row_id,
            due_before_ms,
        )
        return [row[0] for row in rows]

    def requeue_old_pages(self, recipient: str, max_page_id: int, epoch: str) -> None:
        """Move the items of old unacknowledged pages back to the queue for new pages.

        The recipient lost them. The old pages would soon expire, or are below the floor (the lowest
        page number still available) and would not be read.

        Args:
            recipient: The recipient's full address.
            max_page_id: Pages up to this row id count as old, as do all pages below their floor.
            epoch: The current local epoch.
        """
        condition = (
            "audience = ?1 AND acknowledged_at IS NULL AND (row_id <= ?2 OR seq < (SELECT floor"
            " FROM outgoing_stream AS stream WHERE stream.epoch = outgoing_page.epoch"
            " AND stream.audience = ?1))"
        )
        rows = self._db.read(
            f"SELECT row_id, epoch, audience, seq FROM outgoing_page WHERE {condition}",
            recipient,
            max_page_id,
        )
        pages = [PageRef(*row) for row in rows]
        if not pages:
            return
        self._db.write(
            "UPDATE item SET state = 'waiting', epoch = NULL, seq = NULL, position = NULL"
            " WHERE is_local = 1 AND state = 'paged' AND audience = ?1 AND EXISTS"
            " (SELECT 1 FROM outgoing_page"
            f" WHERE epoch = item.epoch AND seq = item.seq AND {condition})",
            recipient,
            max_page_id,
        )
        self._db.write_many(
            "UPDATE outgoing_page SET acknowledged_at = ? WHERE row_id = ?",
            [(WITHDRAWN, page.row_id) for page in pages],
        )
        self.skip_pages(pages, epoch)

    def list_expired_feed_pages(self, cutoff: AgeCutoff, max_pages: int) -> list[PageRef]:
        """Return published pages older than a cutoff or beyond `max_pages`, except the newest."""
        rows = self._db.read(
            "SELECT row_id, epoch, audience, seq FROM outgoing_page WHERE audience = 'all'"
            " AND row_id < (SELECT max(row_id) FROM outgoing_page WHERE audience = 'all')"
            " AND (row_id <= ? OR row_id NOT IN (SELECT row_id FROM outgoing_page"
            " WHERE audience = 'all' ORDER BY row_id DESC LIMIT ?)) ORDER BY row_id",
            cutoff.page_row_id,
            max_pages,
        )
        return [PageRef(*row) for row in rows]

    def list_feed_pages(self, epoch: str) -> list[PageRef]:
        """Return the pages published by one local database instance (epoch), oldest first."""
        rows = self._db.read(
            "SELECT row_id, epoch, audience, seq FROM outgoing_page WHERE audience = 'all'"
            " AND epoch = ? ORDER BY row_id",
            epoch,
        )
        return [PageRef(*row) for row in rows]

    def delete_pages(self, row_ids: list[int]) -> None:
        """Delete outgoing pages, and raise the lowest page number still available (the floor)."""
        for table in ("outgoing_page", "outgoing_page_data"):
            self._db.write_many(
                f"DELETE FROM {table} WHERE row_id = ?", [(row_id,) for row_id in row_ids]
            )
        self._db.write(
            "UPDATE outgoing_stream SET floor = max(floor, coalesce((SELECT min(seq)"
            " FROM outgoing_page WHERE (outgoing_page.epoch,"
            " outgoing_page.audience) = (outgoing_stream.epoch, outgoing_stream.audience)),"
            " seq + 1))"
        )

    def skip_pages(self, pages: list[PageRef], epoch: str) -> None:
        """Stop resending some pages, and mark them as no longer available where possible.

        This raises their streams' floors, the lowest page numbers still available. In `epoch`, the
        current one, a recipient may hold later pages and wait for the skipped ones, so the new
        floor must be announced.
        """
        self._db.write_many(
            "UPDATE outgoing_stream SET last_expired_seq = max(last_expired_seq, ?1),"
            " must_announce_floor = must_announce_floor OR (epoch = ?2 AND seq > ?1)"
            " WHERE epoch = ?3 AND audience = ?4",
            [(page.seq, epoch, page.epoch, page.audience) for page in pages],
        )
        self.raise_floors(epoch)

    def has_lagging_floor(self) -> bool:
        """Return whether an unacknowledged page delays marking later, skipped pages as gone.

        That is done by raising the floor, which is the lowest page number still available;
        recipients stop waiting for pages below it.
        """
        return bool(
            self._db.read_cached(
                "SELECT 1 FROM outgoing_stream WHERE last_expired_seq >= floor LIMIT 1"
            )
        )

    def raise_floors(self, epoch: str) -> None:
        """Raise the lowest page number still available to each audience (floor) past skipped pages.

        A floor never passes an unacknowledged page. In `epoch`, the current one, a floor that has
        later pages above it must be announced.
        """
        floor = (
            "min(last_expired_seq + 1, coalesce((SELECT min(seq) FROM outgoing_page"
            " WHERE acknowledged_at IS NULL AND (outgoing_page.epoch,"
            " outgoing_page.audience) = (outgoing_stream.epoch, outgoing_stream.audience)),"
            " seq + 1))"
        )
        self._db.write(
            f"UPDATE outgoing_stream SET floor = {floor},"
            " must_announce_floor = must_announce_floor OR (epoch = ? AND seq > last_expired_seq"
            " AND announced_floor <= last_expired_seq) WHERE last_expired_seq >= floor"
            f" AND {floor} > floor",
            epoch,
        )

    # Received pages, items and their dependent rows.

    def prune_received_pages(self, max_pages: int, ended_day: int) -> None:
        """Delete the old headers of received pages, keeping the latest of each sequence (stream).

        Args:
            max_pages: The number of latest headers to keep per stream.
            ended_day: Feeds whose epoch ended by this home age are no longer polled for announced
                pages.
        """
        self._db.write(
            "UPDATE incoming_stream SET announced_seq = received WHERE audience = 'all'"
            " AND ended_day BETWEEN 1 AND ? AND announced_seq > received",
            ended_day,
        )
        shortened = self._db.write(
            "UPDATE incoming_stream SET first_kept_seq = received - ?1 + 1"
            " WHERE received - first_kept_seq >= ?1 * 5 / 4",
            max_pages,
        )
        if shortened:
            self._db.write(
                "DELETE FROM incoming_page WHERE seq < (SELECT first_kept_seq FROM incoming_stream"
                " WHERE row_id = incoming_page.stream_row_id)"
                # A bridge needs the header to forward an insight, possibly weeks later.
                " AND (stream_row_id, seq) NOT IN (SELECT stream_row_id, seq FROM item"
                " WHERE audience = 'all'"
                " AND kind IN ('insight', 'endorsement', 'dispute', 'retraction')"
                " AND stream_row_id IS NOT NULL)"
            )

    def prune_items(self, cutoff: AgeCutoff, kept_sql: str = "0") -> int:
        """Delete finished items older than a cutoff, and return how many were unread messages.

        Lasting items are kept, like those that an extension needs or that meet the condition
        `kept_sql`. Prune the knowledge graph first.
        """
        condition = (
            "row_id <= ? AND state IN ('paged', 'expired', 'cancelled', 'dropped', 'processed',"
            f" 'quarantined', 'erased', 'internal', 'restricted') AND NOT ({kept_sql})"
            f" AND NOT {LASTING_ITEM_SQL}"
        )
        for hooks in list_hooks(StorageHooks):
            if hooks.needed_items_sql:
                condition += f" AND id NOT IN ({hooks.needed_items_sql})"
        row = self._db.read_one(
            f"SELECT count(*) FROM item WHERE {condition} AND {IN_INBOX_SQL} AND read_at IS NULL"
            " AND audience <> 'all'",
            cutoff.item_row_id,
        )
        self._db.write(f"DELETE FROM item WHERE {condition}", cutoff.item_row_id)
        return 0 if row is None else int(row[0])

    def cancel_item(self, item_id: str, now_ms: int) -> bool:
        """Cancel an unsent or expired outgoing item, and delete its content.

        Its row remains as a record that it existed.

        Returns:
            Whether there was such an item.
        """
        from peer.home.storage.nodes import NodeStore

        row = self._db.read_one(
            "SELECT row_id, data FROM item WHERE id = ? AND is_local = 1"
            " AND (state IN ('held', 'unassigned', 'waiting', 'expired') OR (state = 'dropped'"
            " AND id IN (SELECT id FROM approval WHERE state = 'withdrawn')))",
            item_id,
        )
        if row is None:
            return False
        row_id, data = row
        self._db.write(
            "UPDATE item SET state = 'cancelled', cancelled_at = ?, data = ?, understood = 0,"
            " epoch = NULL, seq = NULL, position = NULL WHERE row_id = ?",
            now_ms,
            strip_content(data),
            row_id,
        )
        NodeStore(self._db).discard(item_id)
        return True

    def prune_stale_rows(self, tick: int) -> None:
        """Delete the rows that refer to deleted items, and other outdated bookkeeping.

        Args:
            tick: Records of possibly incomplete files from before this tick are deleted.
        """
        self._db.write(
            "DELETE FROM approval WHERE decider = 'steward' AND id NOT IN (SELECT id FROM item)"
        )
        self._db.write("DELETE FROM received_escalation WHERE item NOT IN (SELECT id FROM item)")
        self._db.write("DELETE FROM recovered_item WHERE id NOT IN (SELECT id FROM item)")
        self._db.write("DELETE FROM incomplete_file WHERE tick < ?", tick)
        self._db.write(
            "DELETE FROM incoming_receipt WHERE (SELECT count(*) FROM incoming_receipt AS newer"
            " WHERE newer.reader = incoming_receipt.reader"
            " AND newer.stored_at > incoming_receipt.stored_at) >= ?",
            MAX_EPOCHS_PER_PEER,
        )
        # Keep only an author's newest streams among those that never delivered a page.
        self._db.write(
            "DELETE FROM incoming_stream WHERE received = 0 AND frozen IS NULL AND row_id NOT IN"
            " (SELECT stream_row_id FROM incoming_page) AND row_id NOT IN (SELECT stream_row_id"
            " FROM item WHERE stream_row_id IS NOT NULL) AND (SELECT count(*)"
            " FROM incoming_stream AS newer WHERE newer.author = incoming_stream.author"
            " AND newer.row_id > incoming_stream.row_id) >= ?",
            MAX_EPOCHS_PER_PEER,
        )
        self._db.write(
            "DELETE FROM damaged_page WHERE author IN"
            " (SELECT author FROM damaged_page GROUP BY author HAVING count(*) > ?)",
            MAX_DAMAGED_PER_AUTHOR,
        )
