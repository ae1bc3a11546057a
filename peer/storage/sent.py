"""What this identity wrote: items waiting for a page, and pages formed.

Rules: a formed page is never formed again, only placed again; its bytes stand here until they are
retired. A page is open until the reader's receipt covers it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from peer.storage.database import NEXT_ITEM_ID_SQL, NEXT_PAGE_ID_SQL, ChangeStamp, Database

if TYPE_CHECKING:
    from soma_protocol.messages import Item
    from soma_protocol.page import PageHeader


class WaitingItem(NamedTuple):
    """An item that is in no page yet; `due_ms`: see `terms`."""

    row_id: int
    data: bytes
    due_ms: int | None


class OutgoingStream(NamedTuple):
    """Where a stream of mine stands: its last page, how many are open, whether items wait.

    `floor` is the lowest seq that is still offered, `told` that which the last page names; `owes`:
    pages expired that its reader may wait for.
    """

    epoch: str
    audience: str
    seq: int
    digest: str | None
    stopped: str | None
    floor: int
    announced_floor: int
    must_announce_floor: bool
    open_pages: int
    has_waiting: bool


class SentPage(NamedTuple):
    """A page I formed; `placed_at` None: never put in the shared folder so far."""

    row_id: int
    epoch: str
    audience: str
    seq: int
    digest: str
    data: bytes
    placed_at: int | None


WITHDRAWN = 0  # covered_at of a page whose items were put into another one
_STREAM_TABLES = ("own_stream", "own_page", "item")
_SELECT_PAGES = (
    "SELECT n, epoch, audience, seq, digest, data, placed_at"
    " FROM own_page JOIN own_page_data USING (n)"
)


class SentStore:
    """Own rows of `item`, and `own_stream`, `own_page`. Writers are in a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._cached_stream: tuple[ChangeStamp, OutgoingStream] | None = None

    def add(
        self,
        items: Sequence[Item],
        audience: str,
        now_ms: int,
        page: SentPage | None = None,
        due_ms: int | None = None,
        state: str = "waiting",
    ) -> None:
        """Keep items that are to be sent: in a page, in this order, or waiting for one.

        `state` is `asked` where they wait for a steward's yes first.
        """
        if not items:
            return
        where = (None, None, state) if page is None else (page.epoch, page.seq, "paged")
        first = self._db.get_next_row_id(NEXT_ITEM_ID_SQL)
        self._db.write_many(
            "INSERT INTO item (n, id, mine, author, audience, kind, thread, auto, depth,"
            " understood, data, epoch, seq, state, place, stored_at, priority, due_ms)"
            " VALUES (?, ?, 1, ?, ?, ?, ?, ?, ?, 1, ?, ?, ?, ?, ?, ?, ?, ?)",
            [
                (
                    first + place,
                    item.id,
                    item.head.author,
                    audience,
                    item.head.kind,
                    item.head.thread or item.id,
                    int(item.head.auto),  # sqlite3 looks for an adapter for each bool
                    item.head.depth,
                    item.data,
                    *where,
                    place,
                    now_ms,
                    item.head.priority,
                    due_ms,
                )
                for place, item in enumerate(items)
            ],
        )

    def assign_to_page(self, page: SentPage, row_ids: list[int]) -> None:
        """Waiting items stand in a page now, in this order."""
        self._db.write_many(
            "UPDATE item SET state = 'paged', epoch = ?, seq = ?, place = ? WHERE n = ?",
            [(page.epoch, page.seq, place, n) for place, n in enumerate(row_ids)],
        )

    def count_automatic(self, audience: str, since_ms: int) -> int:
        """How many automatic items to an audience were written after `since`.

        Relays and what is said of tasks have bounds of their own.
        """
        # Left to choose an index by the value of `since`, SQLite compiles this at every call.
        row = self._db.read_one(
            "SELECT count(*) FROM item INDEXED BY item_auto"
            " WHERE audience = ? AND stored_at > ? AND mine = 1"
            " AND auto = 1 AND kind NOT IN ('relay', 'task', 'step')",
            audience,
            since_ms,
        )
        return 0 if row is None else int(row[0])

    def is_local(self, item_id: str) -> bool:
        """Whether I wrote an item."""
        return (
            self._db.read_one("SELECT 1 FROM item WHERE id = ? AND mine = 1", item_id) is not None
        )

    def get_automatic_question(self, item_id: str, audience: str) -> bytes | None:
        """A question that I asked somebody by myself."""
        row = self._db.read_one(
            "SELECT data FROM item WHERE id = ? AND audience = ? AND mine = 1 AND auto = 1"
            " AND kind = 'question'",
            *(item_id, audience),
        )
        return None if row is None else bytes(row[0])

    def count_automatic_questions(self, thread: str) -> int:
        """How many questions I asked by myself in a conversation; so counts what is encrypted."""
        row = self._db.read_one(
            "SELECT count(*) FROM item WHERE thread = ? AND thread <> id AND mine = 1 AND auto = 1"
            " AND kind IN ('question', 'encrypted')",
            thread,
        )
        return 0 if row is None else int(row[0])

    def list_pending_audiences(self) -> list[str]:
        """Whoever I have something for: waiting items, open pages or a floor; ascending."""
        rows = self._db.read_cached(
            "SELECT audience FROM item WHERE state = 'waiting' UNION"
            " SELECT audience FROM own_page WHERE covered_at IS NULL AND audience <> 'all'"
            " UNION SELECT audience FROM own_stream WHERE owes ORDER BY 1"
        )
        return [row[0] for row in rows]

    def list_waiting(self, audience: str, max_items: int) -> list[WaitingItem]:
        """The oldest waiting items of an audience."""
        rows = self._db.read(
            "SELECT n, data, due_ms FROM item WHERE audience = ? AND state = 'waiting'"
            " ORDER BY n LIMIT ?",
            *(audience, max_items),
        )
        return [WaitingItem(*row) for row in rows]

    def get_stream(self, epoch: str, audience: str) -> OutgoingStream:
        """Where a stream of mine stands."""
        if self._cached_stream is not None:
            stamp, last = self._cached_stream
            if last[:2] == (epoch, audience) and stamp == self._db.get_change_stamp(
                *_STREAM_TABLES
            ):
                return last
        rows = self._db.read_cached(
            "SELECT own_stream.seq, own_stream.digest, own_stream.stopped, floor, told, owes,"
            " (SELECT count(*) FROM own_page WHERE audience = ?1 AND covered_at IS NULL),"
            " EXISTS (SELECT 1 FROM item WHERE audience = ?1 AND state = 'waiting')"
            " FROM (SELECT 1) LEFT JOIN own_stream ON epoch = ?2 AND own_stream.audience = ?1",
            audience,
            epoch,
        )
        seq, digest, stopped, floor, told, owes, open_count, waiting = rows[0]
        return OutgoingStream(
            *(epoch, audience, seq or 0, digest, stopped, floor or 1, told or 1),
            *(bool(owes), open_count, bool(waiting)),
        )

    def cache_stream(self, stream: OutgoingStream) -> None:
        """A stream stands so after what was just written: the next message need not ask."""
        if not stream.must_announce_floor:  # whether it still does, only the table knows
            self._cached_stream = self._db.get_change_stamp(*_STREAM_TABLES), stream

    def get_last_seq(self, epoch: str, audience: str) -> int:
        """The seq of the last page formed in a stream; 0 before the first."""
        rows = self._db.read_cached(
            "SELECT seq FROM own_stream WHERE epoch = ? AND audience = ?", epoch, audience
        )
        return int(rows[0][0]) if rows else 0

    def get_feed_head(self) -> tuple[str, int, str, int] | None:
        """(epoch, seq, digest, floor) of the newest page I published, in whatever epoch."""
        rows = self._db.read_cached(
            "SELECT epoch, own_page.seq, own_page.digest, floor FROM own_page"
            " JOIN own_stream USING (epoch, audience) WHERE audience = 'all'"
            " AND covered_at IS NULL ORDER BY n DESC LIMIT 1"
        )
        return tuple(rows[0]) if rows else None

    def is_acknowledged(self, epoch8: str, audience: str, seq: int) -> bool | None:
        """Whether the page that a file name stands for may go; None: this home does not know it."""
        row = self._db.read_one(
            "SELECT covered_at FROM own_page WHERE substr(epoch, 1, 8) = ? AND audience = ?"
            " AND seq = ?",
            *(epoch8, audience, seq),
        )
        return None if row is None else row[0] is not None

    def add_page(
        self, stream: OutgoingStream, header: PageHeader, digest: str, data: bytes
    ) -> SentPage:
        """Keep a formed page and move the stream's counter.

        It counts as placed from now on, which spares a transaction; `mark_unplaced` where that
        turns out to be wrong. What is really in the shared folder is only ever told by a listing.
        """
        self._db.write(
            "INSERT INTO own_stream (epoch, audience, seq, digest, told) VALUES (?, ?, ?, ?, ?)"
            " ON CONFLICT (epoch, audience)"
            " DO UPDATE SET seq = excluded.seq, digest = excluded.digest, told = excluded.told,"
            " owes = owes AND gone >= excluded.told",
            *(stream.epoch, stream.audience, header.seq, digest, header.floor),
        )
        n = self._db.insert(
            "INSERT INTO own_page (n, epoch, audience, seq, digest, formed_at, placed_at)"
            f" VALUES ({NEXT_PAGE_ID_SQL}, ?, ?, ?, ?, ?, ?)",
            *(stream.epoch, stream.audience, header.seq, digest, header.at, header.at),
        )
        self._db.insert("INSERT INTO own_page_data VALUES (?, ?)", n, data)
        return SentPage(n, stream.epoch, stream.audience, header.seq, digest, data, header.at)

    def stop_stream(self, epoch: str, audience: str, reason: str) -> None:
        """Form nothing more in a stream: its reader claims to hold what I never wrote."""
        self._db.write(
            "INSERT INTO own_stream (epoch, audience, seq, digest, stopped) VALUES (?, ?, 0, '', ?)"
            " ON CONFLICT (epoch, audience) DO UPDATE SET stopped = excluded.stopped",
            *(epoch, audience, reason),
        )

    def list_open_pages(self, audience: str) -> list[SentPage]:
        """Pages that no receipt covers, oldest first."""
        rows = self._db.read(
            f"{_SELECT_PAGES} WHERE audience = ? AND covered_at IS NULL ORDER BY n",
            audience,
        )
        return [SentPage(*row) for row in rows]

    def count_open_pages(self, audience: str) -> int:
        """How many pages no receipt covers."""
        row = self._db.read_one(
            "SELECT count(*) FROM own_page WHERE audience = ? AND covered_at IS NULL", audience
        )
        return 0 if row is None else int(row[0])

    def get_page(self, epoch: str, audience: str, seq: int) -> SentPage | None:
        """One page by its position."""
        row = self._db.read_one(
            f"{_SELECT_PAGES} WHERE epoch = ? AND audience = ? AND seq = ?",
            *(epoch, audience, seq),
        )
        return None if row is None else SentPage(*row)

    def get_page_sizes(self, audience: str) -> dict[tuple[str, int], int]:
        """(epoch, seq) → bytes of every page kept for an audience; −1: known to be unreadable."""
        rows = self._db.read_cached(
            "SELECT epoch, seq, CASE WHEN placed_at IS NULL THEN -1 ELSE length(data) END"
            " FROM own_page JOIN own_page_data USING (n) WHERE audience = ? ORDER BY n",
            audience,
        )
        return {(row[0], row[1]): row[2] for row in rows}

    def mark_written(self, row_ids: list[int], now_ms: int) -> None:
        """Pages were placed (again)."""
        self._db.write_many(
            "UPDATE own_page SET placed_at = ? WHERE n = ?", [(now_ms, n) for n in row_ids]
        )

    def mark_pulled(self, row_ids: list[int], now_ms: int) -> None:
        """Pages lie in my own outbox, to be fetched there."""
        self._db.write_many(
            "UPDATE own_page SET placed_at = ?, pulled = 1 WHERE n = ?",
            [(now_ms, n) for n in row_ids],
        )

    def mark_unwritten(self, row_ids: list[int]) -> None:
        """Pages did not reach the shared folder after all."""
        self._db.write_many(
            "UPDATE own_page SET placed_at = NULL WHERE n = ?", [(n,) for n in row_ids]
        )

    def list_pull_recipients(self) -> list[str]:
        """Whom I keep messages for in my own outbox, ascending."""
        rows = self._db.read_cached(
            "SELECT DISTINCT audience FROM own_page WHERE covered_at IS NULL AND pulled = 1"
            " ORDER BY 1"
        )
        return [row[0] for row in rows]

    def end_streams(self) -> None:
        """My epoch is over: nobody waits for anything in its streams."""
        self._db.write("UPDATE own_stream SET owes = 0")

    def requeue_published(self, after: int) -> int:
        """Published items beyond this row wait for a page of a new epoch; how many.

        Nobody tells which pages of a feed it has. Who read the feed of another life of mine holds
        another page at the same place, and never looks at that one again.
        """
        return self._db.write(
            "UPDATE item SET state = 'waiting', epoch = NULL, seq = NULL, place = NULL"
            " WHERE mine = 1 AND audience = 'all' AND state = 'paged' AND n > ?",
            after,
        )

    def requeue_ended_epochs(self, epochs: Iterable[str], audience: str | None = None) -> int:
        """Open pages of epochs that are over are withdrawn; their items wait for a new page."""
        count = 0
        for epoch in epochs:
            pages = self._db.read(
                "SELECT n, audience, seq FROM own_page WHERE epoch = ?1 AND audience <> 'all'"
                " AND (audience = ?2 OR ?2 IS NULL)"
                " AND (covered_at IS NULL OR (refused IS NOT NULL AND covered_at <> ?3))",
                *(epoch, audience, WITHDRAWN),
            )
            for n, reader, seq in pages:
                count += self._db.write(
                    "UPDATE item SET state = 'waiting', epoch = NULL, seq = NULL, place = NULL"
                    " WHERE mine = 1 AND epoch = ? AND audience = ? AND seq = ?",
                    *(epoch, reader, seq),
                )
                self._db.write("UPDATE own_page SET covered_at = ? WHERE n = ?", WITHDRAWN, n)
        return count


class UnsentMonitor:
    """What should be placed and is not, as far as the home knows: others may have left it."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._version: int | None = None

    def has_external_write(self) -> bool:
        """Whether another process has written since the last call; cheap enough to ask often."""
        before = self._version
        self._version = self._db.get_data_version()
        return before is not None and before != self._version

    def has_unsent(self) -> bool:
        """Items in no page yet, or pages of mine that did not reach the shared folder."""
        row = self._db.read_one(
            "SELECT EXISTS (SELECT 1 FROM item WHERE state = 'waiting')"
            " OR EXISTS (SELECT 1 FROM own_page WHERE placed_at IS NULL AND covered_at IS NULL)"
        )
        assert row is not None
        return bool(row[0])
