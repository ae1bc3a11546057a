"""Store the streams, pages and items received from other peers, in any order of arrival.

A page and its items are stored in one transaction. Items are deduplicated by id, so one that
arrives again in another page is not processed twice. Pages are verified beforehand by
`peer.bus.delivery.verify_pages`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from peer.home.storage.database import NEXT_ITEM_ID_SQL, Store
from peer.home.storage.mail.messages import INTERNAL
from soma_protocol.records import record

if TYPE_CHECKING:
    from soma_protocol.messages import Item
    from soma_protocol.page import PageHeader, Stream

_BEING_WRITTEN = 2  # The `is_due` of a receipt that is signed, but not yet durable.


@record(frozen=False)
class IncomingStream:
    """The receiving state of a stream: one author's numbered pages to one audience.

    Attributes:
        row_id: The stream's row id.
        author: The author's full address.
        key: The key that signs the stream.
        epoch: The author's epoch.
        audience: The local peer's address, or `all` for a feed.
        received: The highest sequence number up to which no page is missing.
        head: The digest of that page, if known.
        floor: The lowest sequence number that the author keeps available.
        frozen: The id of the rule whose violation stopped the stream, if any.
        ended_day: The home's age in days, counted from 1, when the epoch ended; 0 if it has not.
        first_kept_seq: Pages below this number were received and have since been pruned.
        announced_seq: The sequence number of a feed's latest page, according to heartbeats.
        announced_hash: The digest of that page.
    """

    row_id: int
    author: str
    key: str
    epoch: str
    audience: str
    received: int
    head: str | None
    floor: int
    frozen: str | None
    ended_day: int
    first_kept_seq: int
    announced_seq: int
    announced_hash: str | None


@record(frozen=False)
class StoredPage:
    """The header of a received page.

    Attributes:
        hash: The page's hash.
        prev: The hash of the preceding page.
        signed_header: The header and signature without the items, which suffices as proof.
        refused: The id of the rule under which the page was rejected, if any.
    """

    hash: str
    prev: str | None
    signed_header: bytes
    refused: str | None


@record(frozen=False)
class UnprocessedItem:
    """A received item that awaits its handler, at index `position` of page `seq`."""

    row_id: int
    id: str
    author: str
    audience: str
    kind: str
    data: bytes
    understood: int
    seq: int
    position: int
    priority: int


_ADVANCE_BATCH = 32
_WHERE_STREAM = "WHERE author = ? AND key = ? AND epoch = ? AND audience = ?"
_STREAM_COLUMNS = (
    "row_id, author, key, epoch, audience, received, head, floor, frozen, ended_day,"
    " first_kept_seq, announced_seq, announced_hash"
)


class ReceivedStore(Store):
    """Received pages and items, their numbered sequences (streams), and the receipts owed.

    Uses the tables `incoming_stream`, `incoming_page`, `item`, `damaged_page` and
    `outgoing_receipt`. Writes require a transaction.
    """

    def get_stream(self, stream: Stream) -> IncomingStream | None:
        """Return how far an author's sequence of pages (stream) was received, or None."""
        row = self._db.read_one(
            f"SELECT {_STREAM_COLUMNS} FROM incoming_stream {_WHERE_STREAM}", *stream
        )
        return None if row is None else IncomingStream(*row)

    def ensure_stream(self, stream: Stream, *, epoch_ended: bool) -> IncomingStream:
        """Return how far an author's sequence of pages (stream) was received, adding it if new."""
        state = self.get_stream(stream)
        if state is None:
            self._db.write(
                "INSERT INTO incoming_stream (author, key, epoch, audience, ended_day)"
                " VALUES (?, ?, ?, ?, ?)",
                *stream,
                epoch_ended,
            )
            state = self.get_stream(stream)
        assert state is not None
        return state

    def list_streams(self, author: str, audience: str) -> list[IncomingStream]:
        """Return an author's sequences of pages (streams) to a recipient or `all`, newest first."""
        rows = self._db.read(
            f"SELECT {_STREAM_COLUMNS} FROM incoming_stream WHERE author = ? AND audience = ?"
            " ORDER BY row_id DESC",
            author,
            audience,
        )
        return [IncomingStream(*row) for row in rows]

    def filter_received(
        self, author: str, audience: str, names: Sequence[tuple[str, int]]
    ) -> set[tuple[str, int]]:
        """Return a set that includes those of the named pages that were ever stored.

        Args:
            author: The author's full address.
            audience: The local peer's address, or `all`.
            names: The (epoch prefix, sequence number) pairs from the pages' file names.
        """
        if not names:
            return set()
        seqs = [seq for _, seq in names]
        rows = self._db.read(
            "SELECT substr(epoch, 1, 8), seq FROM incoming_stream JOIN incoming_page"
            " ON incoming_stream.row_id = incoming_page.stream_row_id WHERE author = ?"
            " AND audience = ? AND seq BETWEEN ? AND ?",
            author,
            audience,
            min(seqs),
            max(seqs),
        )
        stream_rows = self._db.read(
            "SELECT substr(epoch, 1, 8), first_kept_seq FROM incoming_stream"
            " WHERE author = ? AND audience = ? AND first_kept_seq > 1",
            author,
            audience,
        )
        first_kept: dict[str, int] = dict(stream_rows)
        pruned = {(epoch8, seq) for epoch8, seq in names if seq < first_kept.get(epoch8, 1)}
        return pruned.union((row[0], row[1]) for row in rows)

    def get_page(self, stream_id: int, seq: int) -> StoredPage | None:
        """Return the page with this number in an author's sequence of pages (stream), or None."""
        return self.get_adjacent_pages(stream_id, seq).get(seq)

    def find_conflicting_page(self, stream: Stream, seq: int, signed_header: bytes) -> bytes | None:
        """Return the stored header at a position if it differs from the given one, or None.

        A difference means that the author signed two pages with the same sequence number.

        Args:
            stream: The stream. A frozen stream never has a conflict.
            seq: The sequence number.
            signed_header: The header to compare with.
        """
        row = self._db.read_one(
            "SELECT signed_header FROM incoming_stream JOIN incoming_page"
            f" ON incoming_page.stream_row_id = incoming_stream.row_id {_WHERE_STREAM}"
            " AND frozen IS NULL AND seq = ? AND signed_header <> ?",
            *stream,
            seq,
            signed_header,
        )
        return None if row is None else row[0]

    def get_adjacent_pages(self, stream_id: int, seq: int) -> dict[int, StoredPage]:
        """Return the stored pages at `seq - 1`, `seq` and `seq + 1`, by sequence number."""
        rows = self._db.read(
            "SELECT seq, hash, prev, signed_header, refused FROM incoming_page"
            " WHERE stream_row_id = ? AND seq BETWEEN ? AND ?",
            stream_id,
            seq - 1,
            seq + 1,
        )
        return {row[0]: StoredPage(*row[1:]) for row in rows}

    def sample_feed_header(self, seed: int, max_bytes: int) -> bytes | None:
        """Return the newest signed header of one author's published pages (feed), chosen by `seed`.

        Peers compare these to detect an author that signed two pages with the same number. Authors
        are chosen evenly. The result is None if there is no feed, or the chosen feed has no header
        within `max_bytes`.
        """
        feeds: dict[str, list[int]] = {}
        for author, stream_id in self._db.read(
            "SELECT author, row_id FROM incoming_stream WHERE audience = 'all' AND NOT ended_day"
            " ORDER BY author, row_id"
        ):
            feeds.setdefault(author, []).append(stream_id)
        if not feeds:
            return None
        rest, index = divmod(seed, len(feeds))
        streams = list(feeds.values())[index]
        row = self._db.read_one(
            "SELECT signed_header FROM incoming_page WHERE stream_row_id = ?"
            " AND length(signed_header) <= ? ORDER BY seq DESC LIMIT 1",
            streams[rest % len(streams)],
            max_bytes,
        )
        return None if row is None else row[0]

    def list_stream_positions(self, audience: str) -> list[tuple[str, str, int, int]]:
        """Return how far each sequence of pages (stream) to a recipient or `all` was received.

        Streams that were frozen for breaking a rule are left out.

        Returns:
            Tuples of the author, the epoch prefix, the sequence number up to which no page is
            missing, and the highest stored or announced one.
        """
        rows = self._db.read_cached(
            "SELECT author, substr(epoch, 1, 8), received, max(announced_seq, received,"
            " coalesce((SELECT max(seq) FROM incoming_page"
            " WHERE incoming_page.stream_row_id = incoming_stream.row_id), 0))"
            " FROM incoming_stream WHERE audience = ? AND frozen IS NULL",
            audience,
        )
        return [(author, epoch8, low, high) for author, epoch8, low, high in rows]

    def add_page(
        self,
        stream: IncomingStream,
        header: PageHeader,
        digest: str,
        signed_header: bytes,
        refused: str | None,
    ) -> None:
        """Store a page's header. Follow this with `add_items` and `advance`.

        Args:
            stream: The page's stream.
            header: The decoded header.
            digest: The page's digest.
            signed_header: The header and signature without the items.
            refused: The id of the rule under which the page is rejected, or None.
        """
        self._db.write(
            "INSERT INTO incoming_page VALUES (?, ?, ?, ?, ?, ?)",
            stream.row_id,
            header.seq,
            digest,
            header.prev,
            signed_header,
            refused,
        )

    def add_items(
        self,
        stream: IncomingStream,
        seq: int,
        items: Sequence[tuple[int, Item]],
        now_ms: int,
        *,
        processed: bool = False,
    ) -> int:
        """Store the items of a page, skipping those that were already processed.

        Args:
            stream: The page's stream.
            seq: The page's sequence number.
            items: The items, each with its index in the page.
            now_ms: The wall-clock time.
            processed: Whether to mark them as processed because they need no handler.

        Returns:
            The number of items stored.
        """
        state, processed_at = ("processed", now_ms) if processed else ("new", None)
        rows = [
            (
                row_id,
                item.id,
                item.head.author,
                stream.audience,
                item.head.kind,
                item.head.thread or item.head.re or item.id,
                int(item.head.auto),  # Faster than a bool, which needs an adapter lookup.
                item.head.depth,
                int(item.body is not None),
                item.data,
                stream.epoch,
                stream.row_id,
                seq,
                position,
                state,
                now_ms,
                processed_at,
                item.head.priority,
            )
            for row_id, (position, item) in enumerate(
                items, start=self._db.read_int(f"SELECT {NEXT_ITEM_ID_SQL}")
            )
        ]
        stored_count = self._db.write_many(
            "INSERT INTO item (row_id, id, is_local, author, audience, kind, thread, auto, depth,"
            " understood, data, epoch, stream_row_id, seq, position, state, stored_at,"
            " processed_at,"
            " priority)"
            " VALUES (?, ?, 0, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
            # An item that is stuck behind a gap moves to the page in which it was resent.
            " ON CONFLICT (id) DO UPDATE SET epoch = excluded.epoch,"
            " stream_row_id = excluded.stream_row_id,"
            " seq = excluded.seq, position = excluded.position, state = excluded.state,"
            " processed_at = excluded.processed_at WHERE state = 'new'",
            rows,
        )
        # An invited person's mail only passes through, so it never waits in the user's inbox.
        if person_ids := [(now_ms, item.id) for _, item in items if item.head.to_person]:
            self._db.write_many("UPDATE item SET read_at = ? WHERE id = ?", person_ids)
        if stream.audience == "all" and stored_count < len(rows):
            # A republished item is now vouched for by this page's key, not by a revoked one.
            self._db.write_many(
                "UPDATE item SET epoch = ?, stream_row_id = ?, seq = ?, position = ? WHERE id = ?"
                " AND is_local = 0 AND audience = 'all' AND state = 'processed'",
                [(stream.epoch, stream.row_id, seq, position, item.id) for position, item in items],
            )
        return stored_count

    def add_direct(
        self, item: Item, audience: str, now_ms: int, *, is_internal: bool = False
    ) -> None:
        """Store a direct message that arrived in no page and needs no handler.

        Args:
            item: An answer from another cluster, or a message that was sent within this home.
            audience: The local peer's address.
            now_ms: The wall-clock time.
            is_internal: Whether it was sent within this home.
        """
        head = item.head
        self._db.write(
            "INSERT OR IGNORE INTO item (row_id, id, is_local, author, audience, kind, thread,"
            " auto, depth, understood, data, state, stored_at, processed_at, priority)"
            f" VALUES ({NEXT_ITEM_ID_SQL}, ?, 0, ?, ?, ?, ?, ?, ?, 1, ?, ?, ?, ?, ?)",
            item.id,
            head.author,
            audience,
            head.kind,
            head.thread or head.re or item.id,
            head.auto,
            head.depth,
            item.data,
            INTERNAL if is_internal else "processed",
            now_ms,
            now_ms,
            head.priority,
        )

    def advance(self, stream: IncomingStream, floor: int) -> None:
        """Update the number up to which an author's sequence of pages (stream) has no gaps.

        It moves past all consecutive stored pages, and past those below `floor`, the lowest
        sequence number that the author still keeps available.
        """
        floor = max(stream.floor, floor)
        received = max(stream.received, floor - 1)
        head = stream.head if received == stream.received else None
        previous = -1
        while previous < received:  # Read in batches, because 100,000 pages may follow a gap.
            previous = received
            rows = self._db.read(
                "SELECT seq, hash FROM incoming_page WHERE stream_row_id = ? AND seq >= ?"
                " ORDER BY seq LIMIT ?",
                stream.row_id,
                max(received, 1),
                _ADVANCE_BATCH,
            )
            for seq, digest in rows:
                if seq > received + 1:
                    break
                received = seq
                head = digest
            if len(rows) < _ADVANCE_BATCH:
                break
        self._db.write(
            "UPDATE incoming_stream SET received = ?, head = ?, floor = ? WHERE row_id = ?",
            received,
            head,
            floor,
            stream.row_id,
        )

    def raise_floor(self, stream: IncomingStream, floor: int) -> None:
        """Stop waiting for the pages below `floor`, which the author no longer sends."""
        if floor > stream.floor:
            self.advance(stream, floor)

    def refuse_page(self, stream_id: int, seq: int, rule: str) -> None:
        """Mark a stored page as rejected, so that the next receipt tells its author.

        Args:
            stream_id: The stream's row id.
            seq: The page's sequence number.
            rule: The id of the rule that it breaks.
        """
        self._db.write(
            "UPDATE incoming_page SET refused = ? WHERE stream_row_id = ? AND seq = ?",
            rule,
            stream_id,
            seq,
        )

    def freeze(self, stream_id: int, rule: str) -> None:
        """Stop accepting an author's sequence of pages (stream) because it broke a rule."""
        self._db.write(
            "UPDATE incoming_stream SET frozen = ? WHERE row_id = ? AND frozen IS NULL",
            rule,
            stream_id,
        )

    def get_announced_head(self, feed: Stream) -> tuple[int, str | None, int]:
        """Return the latest page (head) that an author says it published: (seq, digest, floor).

        `seq` is 0 if none was announced. `floor` is the lowest sequence number still available.
        """
        row = self._db.read_one(
            f"SELECT announced_seq, announced_hash, floor FROM incoming_stream {_WHERE_STREAM}",
            *feed,
        )
        return row or (0, None, 1)

    def set_announced_head(self, stream: IncomingStream, seq: int, digest: str) -> None:
        """Record the latest page that an author says it published, unless a later one is known.

        Args:
            stream: The feed.
            seq: The page's sequence number.
            digest: The page's digest.
        """
        self._db.write(
            "UPDATE incoming_stream SET announced_seq = ?, announced_hash = ? WHERE row_id = ?"
            " AND announced_seq < ?",
            seq,
            digest,
            stream.row_id,
            seq,
        )

    def get_feed_positions(self) -> dict[tuple[str, str], int]:
        """Return the number up to which each author's published pages (feed) have no gaps.

        The keys are (author, epoch), because each instance of an author's database counts from 1.
        """
        rows = self._db.read_cached(
            "SELECT author, epoch, received FROM incoming_stream WHERE audience = 'all'"
        )
        return {(row[0], row[1]): row[2] for row in rows}

    def list_feeds_ahead(self) -> list[str]:
        """Return the sorted authors that announced published pages that have not been received."""
        rows = self._db.read_cached(
            "SELECT DISTINCT author FROM incoming_stream WHERE audience = 'all'"
            " AND announced_seq > received AND frozen IS NULL ORDER BY author"
        )
        return [row[0] for row in rows]

    def end_epochs(self, author: str, epochs: tuple[str, ...], day: int) -> None:
        """Mark an author's earlier database instances (epochs) as ended.

        Their missing pages are no longer awaited, so the items in later pages can be processed.

        Args:
            author: The author's full address.
            epochs: The ended epochs.
            day: The home's age in days.
        """
        self._db.write_many(
            "UPDATE incoming_stream SET ended_day = ? WHERE author = ? AND epoch = ?"
            " AND ended_day = 0",
            [(day + 1, author, epoch) for epoch in epochs],
        )

    def count_ready_items(self) -> list[tuple[int, str, int, int]]:
        """Count the unprocessed items that are not waiting for an earlier, missing page.

        Returns:
            Tuples of the stream's row id, its author, a priority and the number of items.
        """
        rows = self._db.read_cached(
            "SELECT item.stream_row_id, incoming_stream.author, item.priority, count(*) FROM item"
            " JOIN incoming_stream ON item.stream_row_id = incoming_stream.row_id"
            " WHERE item.state = 'new' AND (item.seq <= incoming_stream.received"
            " OR incoming_stream.ended_day) GROUP BY item.stream_row_id, item.priority"
        )
        return [(stream, author, priority, count) for stream, author, priority, count in rows]

    def list_ready_items(
        self, stream_id: int, after: tuple[int, int], max_items: int
    ) -> list[UnprocessedItem]:
        """Return the next unprocessed items in an author's sequence of pages (stream), in order.

        Items that must wait for an earlier, missing page are left out.

        Args:
            stream_id: The stream's row id.
            after: The (sequence number, index in page) after which to start.
            max_items: The maximum number of items.
        """
        rows = self._db.read(
            "SELECT item.row_id, item.id, item.author, item.audience, item.kind, item.data,"
            " item.understood, item.seq, item.position, item.priority FROM item"
            " JOIN incoming_stream ON item.stream_row_id = incoming_stream.row_id"
            " WHERE item.state = 'new' AND item.stream_row_id = ?"
            " AND (item.seq, item.position) > (?, ?) AND (item.seq <= incoming_stream.received"
            " OR incoming_stream.ended_day) ORDER BY item.seq, item.position LIMIT ?",
            stream_id,
            *after,
            max_items,
        )
        return [UnprocessedItem(*row) for row in rows]

    def has_unprocessed(self, kind: str) -> bool:
        """Return whether any received item of this kind awaits processing."""
        return bool(
            self._db.read_cached("SELECT 1 FROM item WHERE state = 'new' AND kind = ?", kind)
        )

    def set_item_state(self, row_ids: Iterable[int], state: str, now_ms: int) -> None:
        """Mark received items as processed or quarantined.

        Args:
            row_ids: The items' row ids.
            state: `processed`, or `quarantined` for quarantined items.
            now_ms: The wall-clock time.
        """
        self._db.write_many(
            "UPDATE item SET state = ?, processed_at = ? WHERE row_id = ?",
            [(state, now_ms, row_id) for row_id in row_ids],
        )

    def requeue_quarantined(self, item_id: str) -> bool:
        """Queue a quarantined item for processing again, and return whether it existed."""
        return bool(
            self._db.write(
                "UPDATE item SET state = 'new', failed_attempts = 0, processed_at = NULL"
                " WHERE id = ? AND is_local = 0 AND state = 'quarantined'",
                item_id,
            )
        )

    def record_failure(self, row_id: int) -> int:
        """Count a failed attempt to process an item, and return the total so far."""
        self._db.write(
            "UPDATE item SET failed_attempts = failed_attempts + 1 WHERE row_id = ?", row_id
        )
        return self._db.read_int("SELECT failed_attempts FROM item WHERE row_id = ?", row_id)

    def get_processed_seq(self, stream: IncomingStream) -> int:
        """Return the page number up to which a sequence of pages (stream) is fully processed."""
        row = self._db.read_one(
            "SELECT min(seq) FROM item WHERE state = 'new' AND stream_row_id = ?", stream.row_id
        )
        first_unprocessed = None if row is None else row[0]
        return (
            stream.received
            if first_unprocessed is None
            else min(int(first_unprocessed) - 1, stream.received)
        )

    def list_seqs_after_gap(self, stream: IncomingStream) -> list[int]:
        """Return the sorted numbers of an author's pages that are stored beyond a missing page."""
        rows = self._db.read(
            "SELECT seq FROM incoming_page WHERE stream_row_id = ? AND seq > ? ORDER BY seq",
            stream.row_id,
            stream.received,
        )
        return [row[0] for row in rows]

    def list_refused_pages(self, stream: IncomingStream, limit: int) -> list[tuple[int, str]]:
        """Return (seq, rule) for an author's last `limit` rejected pages in `stream`, in order."""
        rows = self._db.read(
            "SELECT seq, refused FROM incoming_page WHERE stream_row_id = ? AND refused IS NOT NULL"
            " ORDER BY seq DESC LIMIT ?",
            stream.row_id,
            limit,
        )
        return [(row[0], row[1]) for row in reversed(rows)]

    def set_damaged(self, author: str, epoch8: str, audience: str, seq: int, damaged: bool) -> bool:
        """Record whether a page or its attachments are unreadable in its author's folder.

        Args:
            author: The author's full address.
            epoch8: The first eight characters of the page's epoch.
            audience: The local peer's address, or `all`.
            seq: The page's sequence number.
            damaged: True to add the record, False to remove it.

        Returns:
            Whether the record changed.
        """
        key = (author, epoch8, audience, seq)
        if damaged:
            return bool(
                self._db.write("INSERT OR IGNORE INTO damaged_page VALUES (?, ?, ?, ?)", *key)
            )
        condition = "author = ? AND epoch_prefix = ? AND audience = ? AND seq = ?"
        return bool(self._db.write(f"DELETE FROM damaged_page WHERE {condition}", *key))

    def list_damaged(self, author: str) -> list[tuple[str, str, int]]:
        """Return the pages of an author that were unreadable in the shared folder.

        Each is (epoch prefix, audience, seq), which identifies the page's file.
        """
        rows = self._db.read_cached(
            "SELECT epoch_prefix, audience, seq FROM damaged_page WHERE author = ?"
            " ORDER BY 1, 2, 3",
            author,
        )
        return [(row[0], row[1], row[2]) for row in rows]

    def clear_damaged(self, author: str, audience: str, keep: set[tuple[str, int]]) -> None:
        """Delete the records of an author's unreadable pages, with exceptions.

        Args:
            author: The author's full address.
            audience: The local peer's address, or `all`.
            keep: The (epoch prefix, sequence number) pairs whose records are kept.
        """
        self._db.write_many(
            "DELETE FROM damaged_page WHERE author = ? AND epoch_prefix = ? AND audience = ?"
            " AND seq = ?",
            [
                (author, epoch8, audience, seq)
                for epoch8, page_audience, seq in self.list_damaged(author)
                if page_audience == audience and (epoch8, seq) not in keep
            ],
        )

    def schedule_receipt(self, author: str, *, is_urgent: bool = True) -> None:
        """Mark the receipt for an author as due. Unless urgent, it may wait for another push."""
        self._db.write(
            "INSERT INTO outgoing_receipt (author, is_due, is_urgent) VALUES (?1, 1, ?2)"
            " ON CONFLICT (author) DO UPDATE SET is_due = 1, is_urgent = is_urgent OR ?2",
            author,
            int(is_urgent),
        )

    def has_urgent_receipt(self) -> bool:
        """Return whether a due receipt is worth a push of its own."""
        return bool(self._db.read_one("SELECT 1 FROM outgoing_receipt WHERE is_due AND is_urgent"))

    def list_due_receipts(self) -> list[str]:
        """Return the sorted addresses of the authors whose receipt needs to be written."""
        return [
            row[0]
            for row in self._db.read_cached(
                "SELECT author FROM outgoing_receipt WHERE is_due ORDER BY 1"
            )
        ]

    def get_receipt_number(self, author: str) -> int:
        """Return the number of the latest receipt for an author, or 0 if there is none."""
        return self._db.read_int("SELECT seq FROM outgoing_receipt WHERE author = ?", author)

    def allocate_receipt_number(self, author: str) -> int:
        """Increment and return the number of the receipt for an author, which stays due."""
        self._db.write(
            "UPDATE outgoing_receipt SET seq = seq + 1, is_due = ? WHERE author = ?",
            _BEING_WRITTEN,
            author,
        )
        return self.get_receipt_number(author)

    def cancel_receipt(self, author: str) -> None:
        """Stop treating the receipt for an author as due."""
        self._db.write(
            "UPDATE outgoing_receipt SET is_due = 0, is_urgent = 0 WHERE author = ?", author
        )

    def mark_receipt_written(self, author: str, number: int, digest: bytes) -> None:
        """Record that a receipt was published, unless a later number has been allocated since.

        It stays due if it was scheduled again meanwhile, as by a turn that has ended.

        Args:
            author: The full address of the author that the receipt is for.
            number: The receipt's number.
            digest: The digest of the published file.
        """
        self._db.write(
            "UPDATE outgoing_receipt SET published_digest = ?1, is_due = is_due NOT IN (0, ?2),"
            " is_urgent = is_urgent AND is_due <> ?2 WHERE author = ?3 AND seq = ?4",
            digest,
            _BEING_WRITTEN,
            author,
            number,
        )

    def get_receipt_digest(self, author: str) -> bytes | None:
        """Return the digest of the latest receipt published for an author, or None."""
        row = self._db.read_one(
            "SELECT published_digest FROM outgoing_receipt WHERE author = ?", author
        )
        return None if row is None else row[0]
