"""Reading the journal as a person does: inbox, threads, one item, what waits for whom."""

from __future__ import annotations

from collections.abc import Collection

from peer.storage.database import Database
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.records import record

MIN_ID_CHARS = 4


@record
class StoredMessage:
    """An item as stored; `key` signed it (None: I did), its page's times are of my own pages."""

    row_id: int
    id: str
    is_local: int
    author: str
    audience: str
    kind: str
    thread: str
    auto: int
    depth: int
    understood: int
    data: bytes
    state: str
    stored_at: int
    processed_at: int | None
    read_at: int | None
    seq: int | None
    placed_at: int | None
    covered_at: int | None
    refused: str | None
    key: str | None
    page_processed_at: int | None
    expired_at: int | None
    cancelled_at: int | None

    @property
    def has_content(self) -> bool:
        """Return whether `data` is still a whole item. Cancelling or erasing leaves a stub."""
        return self.state not in ("cancelled", "erased")


_MESSAGE_COLUMNS = (
    "item.n, item.id, item.mine, item.author, item.audience, item.kind, item.thread, item.auto,"
    " item.depth, item.understood, item.data, item.state, item.stored_at, item.processed_at,"
    " item.read_at, item.seq, own_page.placed_at, own_page.covered_at, own_page.refused,"
    " stream.key, own_page.processed_at, item.expired_at, item.cancelled_at"
    " FROM item LEFT JOIN own_page ON item.mine = 1 AND own_page.epoch = item.epoch"
    " AND own_page.audience = item.audience AND own_page.seq = item.seq"
    " LEFT JOIN stream ON stream.n = item.stream"
)
# What came from another cluster stands in the feed of whoever brought it, and counts as published.
_FORWARDED_COLUMNS = (
    "0, node.id, 0, node.author, node.audience, node.kind, node.id, 0, 0, 1, node.data,"
    " 'processed', relay.stored_at, relay.processed_at, NULL, NULL, NULL, NULL, NULL, carried.key,"
    " NULL, NULL, NULL FROM carried JOIN node ON node.id = carried.id"
    " JOIN item AS relay ON relay.id = carried.relay"
)
# Of what stewards are told only the newest on each matter is for people, and only where they are.
# What newcomers and mentors write each other is for `mentor`, shared knowledge for `recall`; the
# inbox holds what was written to somebody, or to all.
_IN_INBOX = (
    "item.mine = 0 AND (item.audience <> 'all'"
    " OR (item.auto = 0 AND item.kind IN ('note', 'question', 'alert')))"
    " AND item.kind NOT IN ('mentoring', 'relay', 'task', 'step')"
    " AND (item.kind NOT IN ('escalation', 'request', 'digest')"
    " OR item.id IN (SELECT item FROM matter))"
)
_PUBLISHED = (
    "item.audience = 'all' AND item.state NOT IN ('asked', 'dropped') AND item.kind <> 'relay'"
)


class MessageStore:
    """Questions that the command line asks; the only change is the mark "read"."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def list_inbox(self, *, include_read: bool, limit: int = -1) -> list[StoredMessage]:
        """Messages to me and notes to all, oldest first; unread ones only, or everything.

        `newest`: only so many; -1: all of them.
        """
        unread = "" if include_read else "AND item.read_at IS NULL"
        where = f"{_IN_INBOX} {unread} ORDER BY item.n DESC LIMIT ?"
        return self._select_visible(where, limit)[::-1]

    def list_recently_published(self, max_items: int, window: int) -> list[StoredMessage]:
        """What of the newest `of` items was published, newest first."""
        where = f"{_PUBLISHED} AND item.n > (SELECT max(n) FROM item) - ?"
        return self._select_visible(f"{where} ORDER BY item.n DESC LIMIT ?", window, max_items)

    def list_published(self, author: str | None, max_items: int) -> list[StoredMessage]:
        """What was published, newest first."""
        if author is None:
            return self._select_visible(f"{_PUBLISHED} ORDER BY item.n DESC LIMIT ?", max_items)
        return self._select_visible(
            f"{_PUBLISHED} AND item.author = ? ORDER BY item.n DESC LIMIT ?",
            *(author, max_items),
        )

    def list_sent(self, max_items: int) -> list[StoredMessage]:
        """Messages that I wrote, and no handler of mine, newest first."""
        return self._select_visible(
            "item.mine = 1 AND item.auto = 0 AND item.audience <> 'all' ORDER BY item.n DESC"
            " LIMIT ?",
            max_items,
        )

    def list_latest(self, max_items: int, before: int | None = None) -> list[StoredMessage]:
        """What others wrote to me, and I to them, newest first; `before` this row."""
        return self._select_visible(
            f"(({_IN_INBOX}) OR (item.mine = 1 AND item.auto = 0 AND item.audience <> 'all'))"
            " AND item.n < ? ORDER BY item.n DESC LIMIT ?",
            *(2**62 if before is None else before, max_items),
        )

    def list_thread(self, thread: str) -> list[StoredMessage]:
        """Everything in a conversation, oldest first.

        Whoever answers may name as thread what it answers, and not the first item: such threads
        are one. Whatever somebody claims, each item is looked at once.
        """
        root = thread
        seen = {thread}
        while (row := self._db.read_one("SELECT thread FROM item WHERE id = ?", root)) is not None:
            if row[0] in seen:
                break
            root = row[0]
            seen.add(root)
        found = {message.id: message for message in self._select_visible("item.id = ?", root)}
        names = [root]
        for name in names:
            for message in self._select_visible("item.thread = ? AND item.thread <> item.id", name):
                if message.id not in found:
                    found[message.id] = message
                    names.append(message.id)
        return sorted(found.values(), key=lambda message: message.row_id)

    def get_by_row_ids(self, row_ids: list[int]) -> list[StoredMessage]:
        """The items of these rows, in this order."""
        marks = ", ".join("?" * len(row_ids))
        found = {
            message.row_id: message
            for message in self._select_visible(f"item.n IN ({marks})", *row_ids)
        }
        return [found[n] for n in row_ids if n in found]

    def list_unacknowledged(self) -> list[StoredMessage]:
        """My messages that no receipt covers yet, or that expired; oldest first."""
        return self._select_visible(
            "item.mine = 1 AND item.audience NOT IN ('all', item.author)"
            " AND (item.state NOT IN ('paged', 'dropped')"
            " OR (own_page.n IS NOT NULL AND own_page.covered_at IS NULL)) ORDER BY item.n"
        )

    def count_inbox(self, *, include_read: bool = False) -> int:
        """How many messages a person has not read, or has at all."""
        unread = "" if include_read else "AND read_at IS NULL"
        row = self._db.read_one(f"SELECT count(*) FROM item WHERE {_IN_INBOX} {unread}")
        return 0 if row is None else int(row[0])

    def get(self, prefix: str, *, cancelled: bool = False) -> StoredMessage:
        """The item whose id begins with `prefix`; NotFoundError, or UsageError if several do.

        Of those that were taken back only with `cancelled`; there is nothing left to read.
        """
        if len(prefix) < MIN_ID_CHARS:
            raise UsageError(f"give at least {MIN_ID_CHARS} characters of the id, not {prefix!r}")
        last = prefix + "\x7f"
        found = self._select("item.id BETWEEN ? AND ? ORDER BY item.id LIMIT 3", prefix, last)
        found += self._select_forwarded(prefix, last, {one.id for one in found})
        if not found:
            raise NotFoundError(f"no item {prefix}; `peer inbox --all` lists what there is")
        if len(found) > 1:
            raise UsageError(f"{prefix} fits several items; give more characters of the id")
        if found[0].state == "cancelled" and not cancelled:
            short = found[0].id[:8]
            raise NotFoundError(
                f"{short} was taken back, and what it said is forgotten; `peer trace {short}` says"
                " when"
            )
        return found[0]

    def _select_forwarded(self, first: str, last: str, exclude: set[str]) -> list[StoredMessage]:
        where = "carried.id BETWEEN ? AND ? GROUP BY carried.id ORDER BY carried.id LIMIT 3"
        rows = self._db.read(f"SELECT {_FORWARDED_COLUMNS} WHERE {where}", first, last)
        return [one for one in (StoredMessage(*row) for row in rows) if one.id not in exclude]

    def find_withheld(self, ids: Collection[str]) -> set[str]:
        """Return those of `ids` that await approval or were denied, cancelled or erased."""
        rows = self._db.read(
            "SELECT id FROM item WHERE id IN (SELECT value FROM json_each(?))"
            " AND +state IN ('asked', 'dropped', 'cancelled', 'erased')",
            canonical.encode(sorted(ids)).decode(),
        )
        return {row[0] for row in rows}

    def mark_read(self, row_ids: list[int], now_ms: int) -> None:
        """A person has read these; inside a transaction."""
        self._db.write_many(
            "UPDATE item SET read_at = ? WHERE n = ? AND read_at IS NULL",
            [(now_ms, n) for n in row_ids],
        )

    def _select_visible(self, where: str, *values: object) -> list[StoredMessage]:
        return self._select(
            f"item.state <> 'cancelled' AND item.kind <> 'relay' AND {where}", *values
        )

    def _select(self, where: str, *values: object) -> list[StoredMessage]:
        return [
            StoredMessage(*row)
            for row in self._db.read(f"SELECT {_MESSAGE_COLUMNS} WHERE {where}", *values)
        ]
