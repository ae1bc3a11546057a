"""Reading the journal as a person does: inbox, threads, one item, what waits for whom."""

from __future__ import annotations

from collections.abc import Collection

from peer.storage.database import Database
from protocol import canonical
from protocol.errors import NotFoundError, UsageError
from protocol.records import record

ID_CHARS_MIN = 4


@record
class Message:
    """An item as stored; `key` signed it (None: I did), its page's times are of my own pages."""

    n: int
    id: str
    mine: int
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


_MESSAGE = (
    "item.n, item.id, item.mine, item.author, item.audience, item.kind, item.thread, item.auto,"
    " item.depth, item.understood, item.data, item.state, item.stored_at, item.processed_at,"
    " item.read_at, item.seq, own_page.placed_at, own_page.covered_at, own_page.refused,"
    " stream.key, own_page.processed_at, item.expired_at, item.cancelled_at"
    " FROM item LEFT JOIN own_page ON item.mine = 1 AND own_page.epoch = item.epoch"
    " AND own_page.audience = item.audience AND own_page.seq = item.seq"
    " LEFT JOIN stream ON stream.n = item.stream"
)
# What came from another cluster stands in the feed of whoever brought it, and counts as published.
_CARRIED = (
    "0, node.id, 0, node.author, node.audience, node.kind, node.id, 0, 0, 1, node.data,"
    " 'processed', relay.stored_at, relay.processed_at, NULL, NULL, NULL, NULL, NULL, carried.key,"
    " NULL, NULL, NULL FROM carried JOIN node ON node.id = carried.id"
    " JOIN item AS relay ON relay.id = carried.relay"
)
# Of what stewards are told only the newest on each matter is for people, and only where they are.
# What newcomers and mentors write each other is for `mentor`, shared knowledge for `recall`; the
# inbox holds what was written to somebody, or to all.
_FOR_PEOPLE = (
    "item.mine = 0 AND (item.audience <> 'all'"
    " OR (item.auto = 0 AND item.kind IN ('note', 'question', 'alert')))"
    " AND item.kind NOT IN ('mentoring', 'relay', 'task', 'step')"
    " AND (item.kind NOT IN ('escalation', 'request', 'digest')"
    " OR item.id IN (SELECT item FROM matter))"
)
_PUBLISHED = (
    "item.audience = 'all' AND item.state NOT IN ('asked', 'dropped') AND item.kind <> 'relay'"
)


class Messages:
    """Questions that the command line asks; the only change is the mark "read"."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def inbox(self, *, everything: bool, newest: int = -1) -> list[Message]:
        """Messages to me and notes to all, oldest first; unread ones only, or everything.

        `newest`: only so many; -1: all of them.
        """
        unread = "" if everything else "AND item.read_at IS NULL"
        where = f"{_FOR_PEOPLE} {unread} ORDER BY item.n DESC LIMIT ?"
        return self._messages(where, newest)[::-1]

    def published_lately(self, items_max: int, of: int) -> list[Message]:
        """What of the newest `of` items was published, newest first."""
        where = f"{_PUBLISHED} AND item.n > (SELECT max(n) FROM item) - ?"
        return self._messages(f"{where} ORDER BY item.n DESC LIMIT ?", of, items_max)

    def published(self, author: str | None, items_max: int) -> list[Message]:
        """What was published, newest first."""
        if author is None:
            return self._messages(f"{_PUBLISHED} ORDER BY item.n DESC LIMIT ?", items_max)
        return self._messages(
            f"{_PUBLISHED} AND item.author = ? ORDER BY item.n DESC LIMIT ?",
            *(author, items_max),
        )

    def sent(self, items_max: int) -> list[Message]:
        """Messages that I wrote, and no handler of mine, newest first."""
        return self._messages(
            "item.mine = 1 AND item.auto = 0 AND item.audience <> 'all' ORDER BY item.n DESC"
            " LIMIT ?",
            items_max,
        )

    def latest(self, items_max: int, before: int | None = None) -> list[Message]:
        """What others wrote to me, and I to them, newest first; `before` this row."""
        return self._messages(
            f"(({_FOR_PEOPLE}) OR (item.mine = 1 AND item.auto = 0 AND item.audience <> 'all'))"
            " AND item.n < ? ORDER BY item.n DESC LIMIT ?",
            *(2**62 if before is None else before, items_max),
        )

    def thread(self, thread: str) -> list[Message]:
        """Everything in a conversation, oldest first.

        Whoever answers may name as thread what it answers, and not the first item: such threads
        are one. Whatever somebody claims, each item is looked at once.
        """
        root, seen = thread, {thread}
        while (row := self._db.one("SELECT thread FROM item WHERE id = ?", root)) is not None:
            if row[0] in seen:
                break
            root = row[0]
            seen.add(root)
        found = {message.id: message for message in self._messages("item.id = ?", root)}
        names = [root]
        for name in names:
            for message in self._messages("item.thread = ? AND item.thread <> item.id", name):
                if message.id not in found:
                    found[message.id] = message
                    names.append(message.id)
        return sorted(found.values(), key=lambda message: message.n)

    def by_number(self, ns: list[int]) -> list[Message]:
        """The items of these rows, in this order."""
        marks = ", ".join("?" * len(ns))
        found = {message.n: message for message in self._messages(f"item.n IN ({marks})", *ns)}
        return [found[n] for n in ns if n in found]

    def unacknowledged(self) -> list[Message]:
        """My messages that no receipt covers yet, or that expired; oldest first."""
        return self._messages(
            "item.mine = 1 AND item.audience NOT IN ('all', item.author)"
            " AND (item.state NOT IN ('paged', 'dropped')"
            " OR (own_page.n IS NOT NULL AND own_page.covered_at IS NULL)) ORDER BY item.n"
        )

    def count(self, *, everything: bool = False) -> int:
        """How many messages a person has not read, or has at all."""
        unread = "" if everything else "AND read_at IS NULL"
        row = self._db.one(f"SELECT count(*) FROM item WHERE {_FOR_PEOPLE} {unread}")
        return 0 if row is None else int(row[0])

    def get(self, prefix: str, *, cancelled: bool = False) -> Message:
        """The item whose id begins with `prefix`; NotFoundError, or UsageError if several do.

        Of those that were taken back only with `cancelled`; there is nothing left to read.
        """
        if len(prefix) < ID_CHARS_MIN:
            raise UsageError(f"give at least {ID_CHARS_MIN} characters of the id, not {prefix!r}")
        last = prefix + "\x7f"
        found = self._select("item.id BETWEEN ? AND ? ORDER BY item.id LIMIT 3", prefix, last)
        found += self._carried(prefix, last, {one.id for one in found})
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

    def _carried(self, first: str, last: str, but: set[str]) -> list[Message]:
        where = "carried.id BETWEEN ? AND ? GROUP BY carried.id ORDER BY carried.id LIMIT 3"
        rows = self._db.read(f"SELECT {_CARRIED} WHERE {where}", first, last)
        return [one for one in (Message(*row) for row in rows) if one.id not in but]

    def find_withheld(self, ids: Collection[str]) -> set[str]:
        """Return those of `ids` that await approval or were denied, cancelled or erased."""
        rows = self._db.read(
            "SELECT id FROM item WHERE id IN (SELECT value FROM json_each(?))"
            " AND +state IN ('asked', 'dropped', 'cancelled', 'erased')",
            canonical.encode(sorted(ids)).decode(),
        )
        return {row[0] for row in rows}

    def mark_read(self, ns: list[int], at: int) -> None:
        """A person has read these; inside a transaction."""
        self._db.write_many(
            "UPDATE item SET read_at = ? WHERE n = ? AND read_at IS NULL", [(at, n) for n in ns]
        )

    def _messages(self, where: str, *values: object) -> list[Message]:
        return self._select(
            f"item.state <> 'cancelled' AND item.kind <> 'relay' AND {where}", *values
        )

    def _select(self, where: str, *values: object) -> list[Message]:
        return [Message(*row) for row in self._db.read(f"SELECT {_MESSAGE} WHERE {where}", *values)]
