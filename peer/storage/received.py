"""What this identity received: streams, pages and items of others, in any order of arrival.

Rules: a page is journalled with all its items in one transaction; items are known by id, so the
same item in another page is not received twice. Not here: whether a page may be taken (receive).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from peer.storage.database import NEXT_ITEM_ID_SQL, Database
from soma_protocol.records import record

if TYPE_CHECKING:
    from soma_protocol.messages import Item
    from soma_protocol.page import PageHeader, Stream


@record(frozen=False)
class IncomingStream:
    """A stream of somebody else as far as it is known here; `n` is its row."""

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
    announced: int
    announced_hash: str | None


@record(frozen=False)
class StoredPage:
    """A journalled page; `bare` are its signed header and signature."""

    digest: str
    prev: str | None
    signed_header: bytes
    refused: str | None


@record(frozen=False)
class UnprocessedItem:
    """An item to act on; `seq` and `place` say where in its stream it stands."""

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
    "n, author, key, epoch, audience, received, head, floor, frozen, over, kept,"
    " announced, announced_hash"
)


class ReceivedStore:
    """The tables `stream`, `page`, `damage`, `own_receipt`, others' rows of `item`."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def get_stream(self, stream: Stream) -> IncomingStream | None:
        """What is known of a stream, or None."""
        row = self._db.read_one(f"SELECT {_STREAM_COLUMNS} FROM stream {_WHERE_STREAM}", *stream)
        return None if row is None else IncomingStream(*row)

    def ensure_stream(self, stream: Stream, *, epoch_ended: bool) -> IncomingStream:
        """The state of a stream, begun where it was unknown."""
        found = self.get_stream(stream)
        if found is None:
            self._db.write(
                "INSERT INTO stream (author, key, epoch, audience, over) VALUES (?, ?, ?, ?, ?)",
                *(*stream, epoch_ended),
            )
            found = self.get_stream(stream)
        assert found is not None
        return found

    def list_streams(self, author: str, audience: str) -> list[IncomingStream]:
        """The streams of an author to an audience, newest first."""
        rows = self._db.read(
            f"SELECT {_STREAM_COLUMNS} FROM stream WHERE author = ? AND audience = ? ORDER BY n DESC",
            *(author, audience),
        )
        return [IncomingStream(*row) for row in rows]

    def filter_received(
        self, author: str, audience: str, names: Sequence[tuple[str, int]]
    ) -> set[tuple[str, int]]:
        """Those of these pages, each (epoch8, seq) as in a file name, that were ever journalled."""
        if not names:
            return set()
        seqs = [seq for _, seq in names]
        rows = self._db.read(
            "SELECT substr(epoch, 1, 8), seq FROM stream JOIN page ON stream.n = page.stream"
            " WHERE author = ? AND audience = ? AND seq BETWEEN ? AND ?",
            *(author, audience, min(seqs), max(seqs)),
        )
        of_streams = self._db.read(
            "SELECT substr(epoch, 1, 8), kept FROM stream"
            " WHERE author = ? AND audience = ? AND kept > 1",
            *(author, audience),
        )
        kept: dict[str, int] = dict(of_streams)
        forgotten = {(epoch8, seq) for epoch8, seq in names if seq < kept.get(epoch8, 1)}
        return forgotten.union((row[0], row[1]) for row in rows)

    def get_page(self, stream_id: int, seq: int) -> StoredPage | None:
        """The journalled page at a position, or None."""
        return self.get_adjacent_pages(stream_id, seq).get(seq)

    def find_conflicting_page(self, stream: Stream, seq: int, signed_header: bytes) -> bytes | None:
        """The page held at a position of a stream that is not frozen, unless it is `bare`."""
        row = self._db.read_one(
            f"SELECT bare FROM stream JOIN page ON page.stream = stream.n {_WHERE_STREAM}"
            " AND frozen IS NULL AND seq = ? AND bare <> ?",
            *(*stream, seq, signed_header),
        )
        return None if row is None else row[0]

    def get_adjacent_pages(self, stream_id: int, seq: int) -> dict[int, StoredPage]:
        """The journalled pages at a position, before and after it, by seq."""
        rows = self._db.read(
            "SELECT seq, digest, prev, bare, refused FROM page"
            " WHERE stream = ? AND seq BETWEEN ? AND ?",
            *(stream_id, seq - 1, seq + 1),
        )
        return {row[0]: StoredPage(*row[1:]) for row in rows}

    def sample_feed_header(self, seed: int, max_bytes: int) -> bytes | None:
        """The newest page of a feed, without its items: of one author in turn, one of its feeds.

        None where there is no feed, or no page of it is that small.
        """
        feeds: dict[str, list[int]] = {}
        for author, n in self._db.read(
            "SELECT author, n FROM stream WHERE audience = 'all' AND NOT over ORDER BY author, n"
        ):
            feeds.setdefault(author, []).append(n)
        if not feeds:
            return None
        rest, place = divmod(seed, len(feeds))
        streams = list(feeds.values())[place]
        row = self._db.read_one(
            "SELECT bare FROM page WHERE stream = ? AND length(bare) <= ?"
            " ORDER BY seq DESC LIMIT 1",
            *(streams[rest % len(streams)], max_bytes),
        )
        return None if row is None else row[0]

    def list_stream_positions(self, audience: str) -> list[tuple[str, str, int, int]]:
        """(author, epoch8, received, highest seq held or announced) of streams to an audience."""
        rows = self._db.read_cached(
            "SELECT author, substr(epoch, 1, 8), received, max(announced, received,"
            " coalesce((SELECT max(seq) FROM page WHERE page.stream = stream.n), 0))"
            " FROM stream WHERE audience = ? AND frozen IS NULL",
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
        """Keep the signed header of a page. Then `add_items` and `advance`."""
        self._db.write(
            "INSERT INTO page VALUES (?, ?, ?, ?, ?, ?)",
            *(stream.row_id, header.seq, digest, header.prev, signed_header, refused),
        )

    def add_items(
        self,
        stream: IncomingStream,
        seq: int,
        items: Iterable[tuple[int, Item]],
        now_ms: int,
        *,
        processed: bool = False,
    ) -> int:
        """Keep the items of a page with their places; returns how many were new.

        `processed`: nothing is to be done about them.
        """
        state, processed_at = ("processed", now_ms) if processed else ("new", None)
        rows = [
            (
                n,
                item.id,
                item.head.author,
                stream.audience,
                item.head.kind,
                item.head.thread or item.head.re or item.id,
                int(item.head.auto),  # sqlite3 looks for an adapter for each bool
                item.head.depth,
                int(item.body is not None),
                item.data,
                stream.epoch,
                stream.row_id,
                seq,
                place,
                state,
                now_ms,
                processed_at,
                item.head.priority,
            )
            for n, (place, item) in enumerate(
                items, start=self._db.get_next_row_id(NEXT_ITEM_ID_SQL)
            )
        ]
        return self._db.write_many(
            "INSERT INTO item (n, id, mine, author, audience, kind, thread, auto, depth,"
            " understood, data, epoch, stream, seq, place, state, stored_at, processed_at,"
            " priority)"
            " VALUES (?, ?, 0, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
            # Offered again (a new epoch), an item still waiting behind a hole moves along.
            " ON CONFLICT (id) DO UPDATE SET epoch = excluded.epoch, stream = excluded.stream,"
            " seq = excluded.seq, place = excluded.place, state = excluded.state,"
            " processed_at = excluded.processed_at WHERE state = 'new'",
            rows,
        )

    def add_answer(self, item: Item, audience: str, now_ms: int) -> None:
        """What another cluster answered to a question of mine is a message to me."""
        head = item.head
        self._db.write(
            "INSERT OR IGNORE INTO item (n, id, mine, author, audience, kind, thread, auto, depth,"
            " understood, data, state, stored_at, processed_at, priority)"
            f" VALUES ({NEXT_ITEM_ID_SQL}, ?, 0, ?, ?, ?, ?, ?, ?, 1, ?, 'processed', ?, ?, ?)",
            *(item.id, head.author, audience, head.kind, head.thread or head.re or item.id),
            *(head.auto, head.depth, item.data, now_ms, now_ms, head.priority),
        )

    def advance(self, stream: IncomingStream, floor: int) -> None:
        """Move `received` over every page that follows without a hole, and over the floor."""
        floor = max(stream.floor, floor)
        received = max(stream.received, floor - 1)
        head = stream.head if received == stream.received else None
        before = -1
        while before < received:  # a page at a time: behind a hole there may be 100,000
            before = received
            rows = self._db.read(
                "SELECT seq, digest FROM page WHERE stream = ? AND seq >= ? ORDER BY seq LIMIT ?",
                *(stream.row_id, max(received, 1), _ADVANCE_BATCH),
            )
            for seq, digest in rows:
                if seq > received + 1:
                    break
                received = seq
                head = digest
            if len(rows) < _ADVANCE_BATCH:
                break
        self._db.write(
            "UPDATE stream SET received = ?, head = ?, floor = ? WHERE n = ?",
            *(received, head, floor, stream.row_id),
        )

    def raise_floor(self, stream: IncomingStream, floor: int) -> None:
        """The author offers nothing below: nobody waits for that."""
        if floor > stream.floor:
            self.advance(stream, floor)

    def refuse_page(self, stream_id: int, seq: int, rule: str) -> None:
        """A page is refused after all, so that its author hears of it."""
        self._db.write(
            "UPDATE page SET refused = ? WHERE stream = ? AND seq = ?", rule, stream_id, seq
        )

    def freeze(self, stream_id: int, rule: str) -> None:
        """Take nothing more from a stream."""
        self._db.write(
            "UPDATE stream SET frozen = ? WHERE n = ? AND frozen IS NULL", rule, stream_id
        )

    def get_announced_head(self, feed: Stream) -> tuple[int, str | None, int]:
        """(seq, digest, floor) of a feed by its author's word; seq 0: none."""
        row = self._db.read_one(
            f"SELECT announced, announced_hash, floor FROM stream {_WHERE_STREAM}", *feed
        )
        return row or (0, None, 1)

    def set_announced_head(self, stream: IncomingStream, seq: int, digest: str) -> None:
        """A feed's author says that this is its newest page."""
        self._db.write(
            "UPDATE stream SET announced = ?, announced_hash = ? WHERE n = ? AND announced < ?",
            *(seq, digest, stream.row_id, seq),
        )

    def get_feed_positions(self) -> dict[tuple[str, str], int]:
        """(author, epoch) of each feed → up to which number I hold it."""
        rows = self._db.read_cached(
            "SELECT author, epoch, received FROM stream WHERE audience = 'all'"
        )
        return {(row[0], row[1]): row[2] for row in rows}

    def list_feeds_ahead(self) -> list[str]:
        """Authors whose feeds have announced pages that I do not hold, ascending."""
        rows = self._db.read_cached(
            "SELECT DISTINCT author FROM stream WHERE audience = 'all' AND announced > received"
            " AND frozen IS NULL ORDER BY author"
        )
        return [row[0] for row in rows]

    def end_epochs(self, author: str, epochs: tuple[str, ...], day: int) -> None:
        """No page of these epochs will come any more: act on what is held, holes or not."""
        self._db.write_many(
            "UPDATE stream SET over = ? WHERE author = ? AND epoch = ? AND over = 0",
            [(day + 1, author, epoch) for epoch in epochs],
        )

    def count_ready_items(self) -> list[tuple[int, str, int, int]]:
        """(stream, author, priority, how many) of items to act on, none beyond a hole."""
        rows = self._db.read_cached(
            "SELECT item.stream, stream.author, item.priority, count(*)"
            " FROM item JOIN stream ON item.stream = stream.n"
            " WHERE item.state = 'new' AND (item.seq <= stream.received OR stream.over)"
            " GROUP BY item.stream, item.priority"
        )
        return [(stream, author, priority, count) for stream, author, priority, count in rows]

    def list_ready_items(
        self, stream_id: int, after: tuple[int, int], max_items: int
    ) -> list[UnprocessedItem]:
        """Items of a stream to act on, in its order, beyond a (seq, place)."""
        rows = self._db.read(
            "SELECT item.n, item.id, item.author, item.audience, item.kind, item.data,"
            " item.understood, item.seq, item.place, item.priority"
            " FROM item JOIN stream ON item.stream = stream.n"
            " WHERE item.state = 'new' AND item.stream = ? AND (item.seq, item.place) > (?, ?)"
            " AND (item.seq <= stream.received OR stream.over)"
            " ORDER BY item.seq, item.place LIMIT ?",
            *(stream_id, *after, max_items),
        )
        return [UnprocessedItem(*row) for row in rows]

    def has_unprocessed(self, kind: str) -> bool:
        """Whether an item of this kind waits to be processed."""
        return bool(
            self._db.read_cached("SELECT 1 FROM item WHERE state = 'new' AND kind = ?", kind)
        )

    def get_question(self, item_id: str) -> bytes | None:
        """A question of somebody else."""
        row = self._db.read_one(
            "SELECT data FROM item WHERE id = ? AND mine = 0 AND kind = 'question'"
            " AND understood = 1 AND state <> 'erased'",
            item_id,
        )
        return None if row is None else bytes(row[0])

    def set_item_state(self, row_ids: Iterable[int], state: str, now_ms: int) -> None:
        """Items are `processed` or `set-aside`."""
        self._db.write_many(
            "UPDATE item SET state = ?, processed_at = ? WHERE n = ?",
            [(state, now_ms, n) for n in row_ids],
        )

    def requeue_quarantined(self, item_id: str) -> bool:
        """An item set aside is to be processed after all; whether there was one."""
        return bool(
            self._db.write(
                "UPDATE item SET state = 'new', tries = 0, processed_at = NULL"
                " WHERE id = ? AND mine = 0 AND state = 'set-aside'",
                item_id,
            )
        )

    def record_failure(self, row_id: int) -> int:
        """An item failed; returns how often it did so far."""
        self._db.write("UPDATE item SET tries = tries + 1 WHERE n = ?", row_id)
        row = self._db.read_one("SELECT tries FROM item WHERE n = ?", row_id)
        return 0 if row is None else int(row[0])

    def get_processed_seq(self, stream: IncomingStream) -> int:
        """The highest seq up to which every item of a stream has been processed."""
        row = self._db.read_one(
            "SELECT min(seq) FROM item WHERE state = 'new' AND stream = ?", stream.row_id
        )
        waiting = None if row is None else row[0]
        return stream.received if waiting is None else min(int(waiting) - 1, stream.received)

    def list_seqs_after_gap(self, stream: IncomingStream) -> list[int]:
        """The seqs of pages held above a hole, ascending."""
        rows = self._db.read(
            "SELECT seq FROM page WHERE stream = ? AND seq > ? ORDER BY seq",
            stream.row_id,
            stream.received,
        )
        return [row[0] for row in rows]

    def list_refused_pages(self, stream: IncomingStream, limit: int) -> list[tuple[int, str]]:
        """(seq, rule) of the newest pages that were refused, ascending."""
        rows = self._db.read(
            "SELECT seq, refused FROM page WHERE stream = ? AND refused IS NOT NULL"
            " ORDER BY seq DESC LIMIT ?",
            *(stream.row_id, limit),
        )
        return [(row[0], row[1]) for row in reversed(rows)]

    def set_damaged(self, author: str, epoch8: str, audience: str, seq: int, damaged: bool) -> bool:
        """Note that a file in its author's own folder is unreadable, or readable again."""
        key = (author, epoch8, audience, seq)
        if damaged:
            return bool(self._db.write("INSERT OR IGNORE INTO damage VALUES (?, ?, ?, ?)", *key))
        which = "author = ? AND epoch8 = ? AND audience = ? AND seq = ?"
        return bool(self._db.write(f"DELETE FROM damage WHERE {which}", *key))

    def list_damaged(self, author: str) -> list[tuple[str, str, int]]:
        """(epoch8, audience, seq) of an author's unreadable files."""
        rows = self._db.read_cached(
            "SELECT epoch8, audience, seq FROM damage WHERE author = ? ORDER BY 1, 2, 3", author
        )
        return [(row[0], row[1], row[2]) for row in rows]

    def clear_damaged(self, author: str, audience: str, keep: set[tuple[str, int]]) -> None:
        """Let go of an author's unreadable files, except these (epoch8, seq)."""
        self._db.write_many(
            "DELETE FROM damage WHERE author = ? AND epoch8 = ? AND audience = ? AND seq = ?",
            [
                (author, epoch8, audience, seq)
                for epoch8, to, seq in self.list_damaged(author)
                if to == audience and (epoch8, seq) not in keep
            ],
        )

    def schedule_receipt(self, author: str) -> None:
        """The receipt for an author must be written (again)."""
        self._db.write(
            "INSERT INTO own_receipt (author, due) VALUES (?, 1) ON CONFLICT (author)"
            " DO UPDATE SET due = 1",
            author,
        )

    def list_due_receipts(self) -> list[str]:
        """Authors whose receipt is to be written, ascending."""
        return [
            r[0]
            for r in self._db.read_cached("SELECT author FROM own_receipt WHERE due ORDER BY 1")
        ]

    def get_receipt_number(self, author: str) -> int:
        """The number of the newest receipt for an author; 0 before the first."""
        row = self._db.read_one("SELECT n FROM own_receipt WHERE author = ?", author)
        return 0 if row is None else int(row[0])

    def allocate_receipt_number(self, author: str) -> int:
        """Take the next number of the receipt for an author."""
        self._db.write("UPDATE own_receipt SET n = n + 1 WHERE author = ?", author)
        return self.get_receipt_number(author)

    def mark_receipt_written(self, author: str, number: int, digest: bytes) -> None:
        """That receipt is in the shared folder; a later change makes it due again."""
        self._db.write(
            "UPDATE own_receipt SET due = 0, placed = ? WHERE author = ? AND n = ?",
            *(digest, author, number),
        )

    def get_receipt_digest(self, author: str) -> bytes | None:
        """The digest of the newest receipt placed for an author; None before the first."""
        row = self._db.read_one("SELECT placed FROM own_receipt WHERE author = ?", author)
        return None if row is None else row[0]
