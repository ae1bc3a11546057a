"""Store outgoing items and the signed pages built from them.

A page is built once and then only rewritten; its bytes are kept until retention deletes them. A
page is *open* until a receipt from its recipient acknowledges it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from peer.home.storage.database import (
    NEXT_ITEM_ID_SQL,
    NEXT_PAGE_ID_SQL,
    ChangeStamp,
    Database,
    Store,
)
from peer.home.storage.mail.messages import MAIL_KINDS_SQL
from soma_protocol.records import NamedTuple

if TYPE_CHECKING:
    from soma_protocol.messages import Item
    from soma_protocol.page import PageHeader


class WaitingItem(NamedTuple):
    """An outgoing item not yet put in a page."""

    row_id: int
    data: bytes


class OutgoingStream(NamedTuple):
    """The sending state of a stream: the numbered pages to one recipient, or to all peers.

    Attributes:
        epoch: The local epoch.
        audience: The recipient's full address, or `all` for the feed.
        seq: The sequence number of the latest page, or 0.
        hash: The hash of that page.
        stop_reason: The reason why no more pages may be built, if any.
        floor: The lowest sequence number that is still available.
        announced_floor: The floor stated in the latest page.
        must_announce_floor: Whether the recipient may be waiting for pages that have expired.
        open_pages: The number of unacknowledged pages to this audience.
        has_waiting: Whether any item awaits a page.
    """

    epoch: str
    audience: str
    seq: int
    hash: str | None
    stop_reason: str | None
    floor: int
    announced_floor: int
    must_announce_floor: bool
    open_pages: int
    has_waiting: bool


class SentPage(NamedTuple):
    """A signed outgoing page. `delivered_at` is when it was written, or None if that is pending."""

    row_id: int
    epoch: str
    audience: str
    seq: int
    hash: str
    data: bytes
    delivered_at: int | None


WITHDRAWN = 0  # The `acknowledged_at` of a page whose items were moved to another page.
_STREAM_TABLES = ("outgoing_stream", "outgoing_page", "item")
_SELECT_PAGES = (
    "SELECT row_id, epoch, audience, seq, hash, data, delivered_at"
    " FROM outgoing_page JOIN outgoing_page_data USING (row_id)"
)


class SentStore(Store):
    """Outgoing items and pages, and the state of the page sequence (stream) to each audience.

    Writes require a transaction.
    """

    def __init__(self, db: Database) -> None:
        super().__init__(db)
        self._cached_stream: tuple[ChangeStamp, OutgoingStream] | None = None

    def add(
        self,
        items: Sequence[Item],
        audience: str,
        now_ms: int,
        page: SentPage | None = None,
        state: str = "waiting",
    ) -> None:
        """Store new outgoing items.

        Args:
            items: The items, in sending order.
            audience: The recipient's full address, or `all`.
            now_ms: The wall-clock time.
            page: The page that contains them, or None if they have none yet.
            state: The state of items without a page: `waiting`, or `held` if they need approval.
        """
        if not items:
            return
        location = (None, None, state) if page is None else (page.epoch, page.seq, "paged")
        first_row_id = self._db.read_int(f"SELECT {NEXT_ITEM_ID_SQL}")
        self._db.write_many(
            "INSERT INTO item (row_id, id, is_local, author, audience, kind, thread, auto, depth,"
            " understood, data, epoch, seq, state, position, stored_at, priority)"
            " VALUES (?, ?, 1, ?, ?, ?, ?, ?, ?, 1, ?, ?, ?, ?, ?, ?, ?)",
            [
                (
                    first_row_id + position,
                    item.id,
                    item.head.author,
                    audience,
                    item.head.kind,
                    item.head.thread or item.id,
                    int(item.head.auto),  # Faster than a bool, which needs an adapter lookup.
                    item.head.depth,
                    item.data,
                    *location,
                    position,
                    now_ms,
                    item.head.priority,
                )
                for position, item in enumerate(items)
            ],
        )

    def find_last_expired(self, kind: str, audience: str) -> int:
        """Return the row id of a kind's latest item that its recipient has not fetched, or 0."""
        sql = "SELECT max(row_id) FROM item WHERE is_local = 1 AND state = 'expired'"
        return self._db.read_int(f"{sql} AND +kind = ? AND audience = ?", kind, audience)

    def defer(self, item_id: str) -> None:
        """Let a waiting item stay in the home until a push is made for another reason."""
        self._db.write("UPDATE item SET is_deferred = 1 WHERE id = ?", item_id)

    def expedite_all(self) -> None:
        """Undo `defer` for all waiting items."""
        self._db.write("UPDATE item SET is_deferred = 0 WHERE state = 'waiting' AND is_deferred")

    def list_deferred_audiences(self) -> list[str]:
        """Return the recipients (or `all`) whose waiting items are all deferred."""
        rows = self._db.read(
            "SELECT audience FROM item WHERE state = 'waiting' GROUP BY 1 HAVING min(is_deferred)"
        )
        return [row[0] for row in rows]

    def assign_to_page(self, page: SentPage, row_ids: list[int]) -> None:
        """Record that waiting items are now in a page, in the given order."""
        self._db.write_many(
            "UPDATE item SET state = 'paged', epoch = ?, seq = ?, position = ? WHERE row_id = ?",
            [(page.epoch, page.seq, position, row_id) for position, row_id in enumerate(row_ids)],
        )

    def count_automatic(self, audience: str, since_ms: int, until_ms: int) -> int:
        """Count the automatic messages sent to an audience between two times, for rate limiting.

        Relays, search reports and the kinds of extensions have their own limits, and do not count.
        """
        # Without INDEXED BY, SQLite recompiles this for every value of `since_ms`.
        return self._db.read_int(
            "SELECT count(*) FROM item INDEXED BY item_auto"
            " WHERE audience = ? AND stored_at > ? AND stored_at <= ? AND is_local = 1"
            f" AND auto = 1 AND kind IN ({MAIL_KINDS_SQL}) AND (kind <> 'research' OR depth > 0)",
            audience,
            since_ms,
            until_ms,
        )

    def is_local(self, item_id: str) -> bool:
        """Return whether the local peer wrote an item."""
        return (
            self._db.read_one("SELECT 1 FROM item WHERE id = ? AND is_local = 1", item_id)
            is not None
        )

    def list_pending_audiences(self) -> list[str]:
        """Return the sorted recipients (or `all`) for which something remains to be sent.

        That is a waiting item, an unacknowledged page or a new floor. The floor is the lowest page
        number still available; recipients stop waiting for pages below it.
        """
        rows = self._db.read_cached(
            "SELECT audience FROM item WHERE state = 'waiting' UNION SELECT audience"
            " FROM outgoing_page WHERE acknowledged_at IS NULL AND audience <> 'all'"
            " UNION SELECT audience FROM outgoing_stream WHERE must_announce_floor ORDER BY 1"
        )
        return [row[0] for row in rows]

    def list_busy_audiences(self) -> list[str]:
        """Return the recipients that have acknowledged a page, but have not processed it."""
        rows = self._db.read_cached(
            "SELECT DISTINCT audience FROM outgoing_page WHERE processed_at IS NULL"
            f" AND acknowledged_at IS NOT NULL AND acknowledged_at <> {WITHDRAWN}"
        )
        return [row[0] for row in rows]

    def list_waiting(self, audience: str, max_items: int) -> list[WaitingItem]:
        """Return the oldest items for a recipient (or `all`) that are not in a page yet."""
        rows = self._db.read(
            "SELECT row_id, data FROM item WHERE audience = ? AND state = 'waiting'"
            " ORDER BY row_id LIMIT ?",
            audience,
            max_items,
        )
        return [WaitingItem(*row) for row in rows]

    def get_stream(self, epoch: str, audience: str) -> OutgoingStream:
        """Return the state of the page sequence (stream) to a recipient or `all`, even if empty."""
        if self._cached_stream is not None:
            stamp, cached = self._cached_stream
            is_same_stream = cached[:2] == (epoch, audience)
            if is_same_stream and stamp == self._db.get_change_stamp(*_STREAM_TABLES):
                return cached
        rows = self._db.read_cached(
            "SELECT outgoing_stream.seq, outgoing_stream.hash, outgoing_stream.stop_reason,"
            " floor, announced_floor, must_announce_floor, (SELECT count(*) FROM outgoing_page"
            " WHERE audience = ?1 AND acknowledged_at IS NULL), EXISTS (SELECT 1 FROM item"
            " WHERE audience = ?1 AND state = 'waiting') FROM (SELECT 1) LEFT JOIN outgoing_stream"
            " ON epoch = ?2 AND outgoing_stream.audience = ?1",
            audience,
            epoch,
        )
        seq, digest, stopped, floor, announced_floor, must_announce_floor, open_count, waiting = (
            rows[0]
        )
        return OutgoingStream(
            epoch,
            audience,
            seq or 0,
            digest,
            stopped,
            floor or 1,
            announced_floor or 1,
            bool(must_announce_floor),
            open_count,
            bool(waiting),
        )

    def cache_stream(self, stream: OutgoingStream) -> None:
        """Cache the state of a page sequence (stream), so that the next message needs no query."""
        if not stream.must_announce_floor:  # Only the table knows whether that flag was cleared.
            self._cached_stream = self._db.get_change_stamp(*_STREAM_TABLES), stream

    def get_last_seq(self, epoch: str, audience: str) -> int:
        """Return the sequence number of the latest page built for a recipient or `all`, or 0."""
        rows = self._db.read_cached(
            "SELECT seq FROM outgoing_stream WHERE epoch = ? AND audience = ?", epoch, audience
        )
        return int(rows[0][0]) if rows else 0

    def get_feed_head(self) -> tuple[str, int, str, int] | None:
        """Return the local peer's latest published page as (epoch, seq, digest, floor), or None.

        `epoch` identifies the database instance that wrote the page, and `floor` is the lowest
        sequence number still available.
        """
        rows = self._db.read_cached(
            "SELECT epoch, outgoing_page.seq, outgoing_page.hash, floor FROM outgoing_page"
            " JOIN outgoing_stream USING (epoch, audience) WHERE audience = 'all'"
            " AND acknowledged_at IS NULL ORDER BY row_id DESC LIMIT 1"
        )
        return tuple(rows[0]) if rows else None

    def is_acknowledged(self, epoch8: str, audience: str, seq: int) -> bool | None:
        """Return whether a page was acknowledged or withdrawn, or None if it is unknown.

        Args:
            epoch8: The first eight characters of its epoch, as in its file name.
            audience: The recipient's full address.
            seq: Its sequence number.
        """
        row = self._db.read_one(
            "SELECT acknowledged_at FROM outgoing_page WHERE substr(epoch, 1, 8) = ?"
            " AND audience = ? AND seq = ?",
            epoch8,
            audience,
            seq,
        )
        return None if row is None else row[0] is not None

    def add_page(
        self, stream: OutgoingStream, header: PageHeader, digest: str, data: bytes
    ) -> SentPage:
        """Store a newly signed page as the latest in its sequence (stream).

        The page is assumed to be written, which saves a transaction; call `mark_unwritten` if that
        fails. Only a listing shows what is really in the shared folder.

        Args:
            stream: The stream before this page.
            header: The page's header.
            digest: The page's digest.
            data: The signed page.
        """
        self._db.write(
            "INSERT INTO outgoing_stream (epoch, audience, seq, hash, announced_floor)"
            " VALUES (?, ?, ?, ?, ?) ON CONFLICT (epoch, audience) DO UPDATE"
            " SET seq = excluded.seq, hash = excluded.hash,"
            " announced_floor = excluded.announced_floor,"
            " must_announce_floor = must_announce_floor AND last_expired_seq >="
            " excluded.announced_floor",
            stream.epoch,
            stream.audience,
            header.seq,
            digest,
            header.floor,
        )
        row_id = self._db.insert(
            "INSERT INTO outgoing_page (row_id, epoch, audience, seq, hash,"
            f" delivered_at) VALUES ({NEXT_PAGE_ID_SQL}, ?, ?, ?, ?, ?)",
            stream.epoch,
            stream.audience,
            header.seq,
            digest,
            header.at,
        )
        self._db.insert("INSERT INTO outgoing_page_data VALUES (?, ?)", row_id, data)
        return SentPage(row_id, stream.epoch, stream.audience, header.seq, digest, data, header.at)

    def stop_stream(self, epoch: str, audience: str, reason: str) -> None:
        """Stop building pages for a recipient that acknowledged pages that never existed.

        Args:
            epoch: The local epoch.
            audience: The recipient's full address.
            reason: The explanation shown to the user.
        """
        self._db.write(
            "INSERT INTO outgoing_stream (epoch, audience, seq, hash, stop_reason)"
            " VALUES (?, ?, 0, '', ?) ON CONFLICT (epoch, audience) DO UPDATE"
            " SET stop_reason = excluded.stop_reason",
            epoch,
            audience,
            reason,
        )

    def list_open_pages(self, audience: str) -> list[SentPage]:
        """Return the unacknowledged pages for an audience, oldest first."""
        rows = self._db.read(
            f"{_SELECT_PAGES} WHERE audience = ? AND acknowledged_at IS NULL ORDER BY row_id",
            audience,
        )
        return [SentPage(*row) for row in rows]

    def count_open_pages(self, audience: str) -> int:
        """Count the unacknowledged pages for an audience."""
        return self._db.read_int(
            "SELECT count(*) FROM outgoing_page WHERE audience = ? AND acknowledged_at IS NULL",
            audience,
        )

    def get_page(self, epoch: str, audience: str, seq: int) -> SentPage | None:
        """Return the outgoing page with this recipient and sequence number, or None.

        Args:
            epoch: The local epoch.
            audience: The recipient's full address, or `all`.
            seq: The sequence number.
        """
        row = self._db.read_one(
            f"{_SELECT_PAGES} WHERE epoch = ? AND audience = ? AND seq = ?", epoch, audience, seq
        )
        return None if row is None else SentPage(*row)

    def get_page_sizes(self, audience: str) -> dict[tuple[str, int], int]:
        """Return each stored page's size in bytes by (epoch, seq), or -1 if it needs writing."""
        rows = self._db.read_cached(
            "SELECT epoch, seq, CASE WHEN delivered_at IS NULL THEN -1 ELSE length(data) END"
            " FROM outgoing_page JOIN outgoing_page_data USING (row_id) WHERE audience = ?"
            " ORDER BY row_id",
            audience,
        )
        return {(row[0], row[1]): row[2] for row in rows}

    def mark_written(self, row_ids: list[int], now_ms: int) -> None:
        """Record that pages were written to the shared folder."""
        self._db.write_many(
            "UPDATE outgoing_page SET delivered_at = ? WHERE row_id = ?",
            [(now_ms, row_id) for row_id in row_ids],
        )

    def mark_pulled(self, row_ids: list[int], now_ms: int) -> None:
        """Record that pages were written to the local outbox, for their recipient to pull."""
        self._db.write_many(
            "UPDATE outgoing_page SET delivered_at = ?, in_outbox = 1 WHERE row_id = ?",
            [(now_ms, row_id) for row_id in row_ids],
        )

    def mark_unwritten(self, row_ids: list[int]) -> None:
        """Record that pages did not reach the shared folder."""
        self._db.write_many(
            "UPDATE outgoing_page SET delivered_at = NULL WHERE row_id = ?",
            [(row_id,) for row_id in row_ids],
        )

    def list_pull_recipients(self) -> list[str]:
        """Return the sorted recipients that have unacknowledged pages in the local outbox."""
        rows = self._db.read_cached(
            "SELECT DISTINCT audience FROM outgoing_page WHERE acknowledged_at IS NULL"
            " AND in_outbox = 1 ORDER BY 1"
        )
        return [row[0] for row in rows]

    def end_streams(self) -> None:
        """Cancel all pending floor announcements, because page numbering restarts (a new epoch).

        Such an announcement tells a recipient the lowest page number that is still available.
        """
        self._db.write("UPDATE outgoing_stream SET must_announce_floor = 0")

    def requeue_published(self, after: int) -> int:
        """Queue the published items above a row id to be published again, and return how many.

        This is needed in a new epoch (database instance), because published pages get no receipts.
        A peer that read a page from another copy of this home at the same position would never read
        the local one.
        """
        return self._db.write(
            "UPDATE item SET state = 'waiting', epoch = NULL, seq = NULL, position = NULL"
            " WHERE is_local = 1 AND audience = 'all' AND state = 'paged' AND row_id > ?",
            after,
        )

    def requeue_ended_epochs(self, epochs: Iterable[str], audience: str | None = None) -> int:
        """Requeue the undelivered messages of earlier instances (epochs) of the local database.

        Their unacknowledged or rejected pages are withdrawn.

        Args:
            epochs: The ended local epochs.
            audience: If given, only this recipient's pages are affected.

        Returns:
            The number of requeued items.
        """
        count = 0
        for epoch in epochs:
            pages = self._db.read(
                "SELECT row_id, audience, seq FROM outgoing_page WHERE epoch = ?1"
                " AND audience <> 'all' AND (audience = ?2 OR ?2 IS NULL)"
                " AND (acknowledged_at IS NULL OR (refused IS NOT NULL AND acknowledged_at <> ?3))",
                epoch,
                audience,
                WITHDRAWN,
            )
            for row_id, recipient, seq in pages:
                count += self._db.write(
                    "UPDATE item SET state = 'waiting', epoch = NULL, seq = NULL, position = NULL"
                    " WHERE is_local = 1 AND epoch = ? AND audience = ? AND seq = ?",
                    epoch,
                    recipient,
                    seq,
                )
                self._db.write(
                    "UPDATE outgoing_page SET acknowledged_at = ? WHERE row_id = ?",
                    WITHDRAWN,
                    row_id,
                )
        return count


class UnsentMonitor(Store):
    """A cheap check for outgoing work that other processes left in the home."""

    def __init__(self, db: Database) -> None:
        super().__init__(db)
        self._version: int | None = None

    def has_external_write(self) -> bool:
        """Return whether another process has written to the database since the last call."""
        previous = self._version
        self._version = self._db.get_data_version()
        return previous is not None and previous != self._version

    def has_unsent(self) -> bool:
        """Return whether any urgent item awaits a page, or any page has not been written."""
        row = self._db.read_one(
            "SELECT EXISTS (SELECT 1 FROM item WHERE state = 'waiting' AND NOT is_deferred)"
            " OR EXISTS (SELECT 1 FROM outgoing_page"
            " WHERE delivered_at IS NULL AND acknowledged_at IS NULL)"
        )
        assert row is not None
        return bool(row[0])
