"""What has had its time: rows that may go, so that a home does not grow with its history.

Age is counted in days that this home has lived (`State` "lived_ms"), never by the wall clock: one
wrong date must not make everything old. Nothing here decides how long something is kept. Writers
stand inside a transaction.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.storage.database import NEXT_ITEM_ID_SQL, NEXT_PAGE_ID_SQL, Database
from peer.storage.erasures import strip_content
from peer.storage.sent import WITHDRAWN


class AgeCutoff(NamedTuple):
    """The newest rows of `item` and `own_page` on some day of this home's life."""

    item: int
    page: int


class PageRef(NamedTuple):
    """A page that is not offered any more."""

    row_id: int
    epoch: str
    audience: str
    seq: int


EMPTY_CUTOFF = AgeCutoff(0, 0)
COUNT_NON_RELAY_SQL = (
    "sum(kind <> 'relay')"  # counts what somebody wrote, not what is carried between clusters
)
# A hostile member can begin as many lives, and spoil as many files of its own, as it likes.
MAX_EPOCHS_PER_PEER = 8
MAX_DAMAGED_PER_AUTHOR = 1_000


class RetentionStore:
    """Old rows of every table that would grow for ever."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def record_day(self, day: int, days_kept: int) -> None:
        """Note how far the home has come on this day."""
        self._db.write(
            f"INSERT OR IGNORE INTO age SELECT ?, {NEXT_ITEM_ID_SQL} - 1, {NEXT_PAGE_ID_SQL} - 1",
            day,
        )
        self._db.write("DELETE FROM age WHERE day < ?", day - days_kept)

    def get_cutoff(self, day: int) -> AgeCutoff:
        """What existed on that day already; nothing before the first."""
        row = self._db.read_one("SELECT item, page FROM age WHERE day <= ? ORDER BY day DESC", day)
        return EMPTY_CUTOFF if row is None else AgeCutoff(*row)

    # ---------------------------------------------------------------------------- what I wrote

    def list_overdue_pages(self, cutoff: AgeCutoff) -> list[PageRef]:
        """Messages' pages of that age which no receipt covers."""
        rows = self._db.read(
            "SELECT n, epoch, audience, seq FROM own_page"
            " WHERE n <= ? AND covered_at IS NULL AND audience <> 'all' AND due_ms IS NULL"
            " ORDER BY n",
            cutoff.page,
        )
        return [PageRef(*row) for row in rows]

    def list_withdrawn_pages(self, cutoff: AgeCutoff) -> list[PageRef]:
        """Messages' pages of that age whose items went elsewhere; some may still be placed."""
        rows = self._db.read(
            "SELECT n, epoch, audience, seq FROM own_page"
            " WHERE n <= ? AND covered_at = ? AND audience <> 'all' ORDER BY n",
            *(cutoff.page, WITHDRAWN),
        )
        return [PageRef(*row) for row in rows]

    def expire_messages(self, cutoff: AgeCutoff, now_ms: int) -> dict[str, int]:
        """Messages of that age which nobody received are offered no more: how many, to whom.

        What waits again, and has no place, was in a page; its new page has an age of its own.
        """
        open_ = (
            "EXISTS (SELECT 1 FROM own_page WHERE covered_at IS NULL AND n <= ?2"
            " AND own_page.due_ms IS NULL"
            " AND (epoch, audience, seq) = (item.epoch, item.audience, item.seq))"
        )
        which = (
            "mine = 1 AND audience <> 'all'"
            " AND ((state = 'waiting' AND place IS NOT NULL AND n <= ?1 AND due_ms IS NULL)"
            f" OR (state = 'paged' AND {open_}))"
        )
        told = self._db.read(
            f"SELECT audience, {COUNT_NON_RELAY_SQL} FROM item WHERE {which} GROUP BY audience",
            *cutoff,
        )
        if told:
            self._db.write(
                f"UPDATE item SET state = 'expired', expired_at = ?3 WHERE {which}",
                *(*cutoff, now_ms),
            )
        return {audience: count for audience, count in told if count}

    def collect_acknowledged_pages(self, cutoff: AgeCutoff, due_before_ms: int) -> list[int]:
        """Messages' pages of that age which a receipt covers, or whose items went elsewhere.

        Of those with a term of their own only such as were due by then. Their items remember when
        they were received.
        """
        self._db.write(
            "UPDATE item SET processed_at = (SELECT covered_at FROM own_page WHERE"
            " (epoch, audience, seq) = (item.epoch, item.audience, item.seq))"
            " WHERE n <= ? AND mine = 1 AND state = 'paged' AND processed_at IS NULL"
            " AND audience <> 'all'",
            cutoff.item,
        )
        rows = self._db.read(
            "SELECT n FROM own_page WHERE n <= ? AND covered_at IS NOT NULL AND audience <> 'all'"
            " AND (due_ms IS NULL OR due_ms <= ?)",
            *(cutoff.page, due_before_ms),
        )
        return [row[0] for row in rows]

    def requeue_old_pages(self, recipient: str, max_page_id: int, epoch: str) -> None:
        """What is open to a reader up to this page, or below a floor, waits for a page again.

        It lost what it had received. As it stands it would expire soon, or nobody waits for it.
        """
        which = (
            "audience = ?1 AND covered_at IS NULL AND (n <= ?2 OR seq < (SELECT floor FROM"
            " own_stream AS line WHERE line.epoch = own_page.epoch AND line.audience = ?1))"
        )
        rows = self._db.read(
            f"SELECT n, epoch, audience, seq FROM own_page WHERE {which}", recipient, max_page_id
        )
        pages = [PageRef(*row) for row in rows]
        if not pages:
            return
        self._db.write(
            "UPDATE item SET state = 'waiting', epoch = NULL, seq = NULL, place = NULL"
            " WHERE mine = 1 AND state = 'paged' AND audience = ?1 AND EXISTS"
            f" (SELECT 1 FROM own_page WHERE epoch = item.epoch AND seq = item.seq AND {which})",
            *(recipient, max_page_id),
        )
        self._db.write_many(
            "UPDATE own_page SET covered_at = ? WHERE n = ?", [(WITHDRAWN, p.row_id) for p in pages]
        )
        self.skip_pages(pages, epoch)

    def list_expired_feed_pages(self, cutoff: AgeCutoff, max_pages: int) -> list[PageRef]:
        """Published pages of that age, and all but the newest ones; never the newest one."""
        rows = self._db.read(
            "SELECT n, epoch, audience, seq FROM own_page WHERE audience = 'all'"
            " AND n < (SELECT max(n) FROM own_page WHERE audience = 'all')"
            " AND (n <= ? OR n NOT IN"
            " (SELECT n FROM own_page WHERE audience = 'all' ORDER BY n DESC LIMIT ?)) ORDER BY n",
            *(cutoff.page, max_pages),
        )
        return [PageRef(*row) for row in rows]

    def list_feed_pages(self, epoch: str) -> list[PageRef]:
        """Return the published pages of one epoch, oldest first."""
        rows = self._db.read(
            "SELECT n, epoch, audience, seq FROM own_page WHERE audience = 'all' AND epoch = ?"
            " ORDER BY n",
            epoch,
        )
        return [PageRef(*row) for row in rows]

    def delete_pages(self, row_ids: list[int]) -> None:
        """Own pages are kept no more; the floors of their streams rise."""
        for table in ("own_page", "own_page_data"):
            self._db.write_many(f"DELETE FROM {table} WHERE n = ?", [(n,) for n in row_ids])
        self._db.write(
            "UPDATE own_stream SET floor = max(floor, coalesce((SELECT min(seq) FROM own_page WHERE"
            " (own_page.epoch, own_page.audience) = (own_stream.epoch, own_stream.audience)),"
            " seq + 1))"
        )

    def skip_pages(self, pages: list[PageRef], epoch: str) -> None:
        """These pages are offered no more: floors rise beyond them, whatever is kept below them.

        Readers may hold later pages of the streams of this epoch, and wait for those that are gone.
        """
        self._db.write_many(
            "UPDATE own_stream SET gone = max(gone, ?1),"
            " owes = owes OR (epoch = ?2 AND seq > ?1) WHERE epoch = ?3 AND audience = ?4",
            [(page.seq, epoch, page.epoch, page.audience) for page in pages],
        )
        self.raise_floors(epoch)

    def has_lagging_floor(self) -> bool:
        """Whether a floor is still below what is gone, because something below that is open."""
        return bool(self._db.read_cached("SELECT 1 FROM own_stream WHERE gone >= floor LIMIT 1"))

    def raise_floors(self, epoch: str) -> None:
        """Floors never rise beyond a page that is still offered and that nobody has received.

        Who holds pages of this epoch beyond what is gone has to hear of it.
        """
        floor = (
            "min(gone + 1, coalesce((SELECT min(seq) FROM own_page WHERE covered_at IS NULL AND"
            " (own_page.epoch, own_page.audience) = (own_stream.epoch, own_stream.audience)),"
            " seq + 1))"
        )
        self._db.write(
            f"UPDATE own_stream SET floor = {floor},"
            " owes = owes OR (epoch = ? AND seq > gone AND told <= gone)"
            f" WHERE gone >= floor AND {floor} > floor",
            epoch,
        )

    # ---------------------------------------------------------------------------- what I read

    def prune_received_pages(self, max_pages: int, ended_day: int) -> None:
        """Of each stream only the newest pages are known one by one.

        What was announced of feeds whose epochs ended by that day is waited for no more.
        """
        self._db.write(
            "UPDATE stream SET announced = received WHERE audience = 'all'"
            " AND over BETWEEN 1 AND ? AND announced > received",
            ended_day,
        )
        shortened = self._db.write(
            "UPDATE stream SET kept = received - ?1 + 1 WHERE received - kept >= ?1 * 5 / 4",
            max_pages,
        )
        if shortened:
            self._db.write(
                "DELETE FROM page WHERE seq < (SELECT kept FROM stream WHERE n = page.stream)"
            )

    def prune_items(self, cutoff: AgeCutoff) -> int:
        """Items of that age that are done with go; returns how many messages nobody had read."""
        which = (
            "n <= ? AND state IN ('paged', 'expired', 'cancelled', 'dropped', 'processed',"
            " 'set-aside', 'erased')"
        )
        row = self._db.read_one(
            f"SELECT count(*) FROM item WHERE {which} AND mine = 0 AND read_at IS NULL"
            " AND audience <> 'all'",
            cutoff.item,
        )
        self._db.write(f"DELETE FROM item WHERE {which}", cutoff.item)
        return 0 if row is None else int(row[0])

    def cancel_item(self, item_id: str, now_ms: int) -> bool:
        """What an own item said that waits, or that expired, is forgotten; whether there was one.

        Its row stays, in no page, to tell that it was there.
        """
        from peer.storage import knowledge, mail_index

        row = self._db.read_one(
            "SELECT n, data FROM item WHERE id = ? AND mine = 1"
            " AND state IN ('asked', 'waiting', 'expired')",
            item_id,
        )
        if row is None:
            return False
        n, data = row
        self._db.write(
            "UPDATE item SET state = 'cancelled', cancelled_at = ?, data = ?, understood = 0,"
            " epoch = NULL, seq = NULL, place = NULL WHERE n = ?",
            *(now_ms, strip_content(data), n),
        )
        self._db.write("DELETE FROM encrypted WHERE item = ?", item_id)
        mail_index.remove_from_index(self._db, n)
        knowledge.remove_node(self._db, item_id)
        return True

    def prune_stale_rows(self, before_ms: int, tick: int) -> None:
        """What hangs on rows that are gone, or says only what once was the case."""
        for table in ("ask", "ask_told", "matter"):
            self._db.write(f"DELETE FROM {table} WHERE item NOT IN (SELECT id FROM item)")
        self._db.write("DELETE FROM proposal WHERE id NOT IN (SELECT id FROM item)")
        self._db.write("DELETE FROM ballot WHERE item NOT IN (SELECT id FROM item)")
        self._db.write(
            "DELETE FROM certificate WHERE NOT taken AND item NOT IN (SELECT id FROM item)"
        )
        self._db.write("DELETE FROM concern WHERE resolved < ?", before_ms)
        self._db.write(
            "UPDATE concern SET resolved = ?1 WHERE resolved IS NULL AND since < ?1"
            " AND (substr(key, 1, 5) = 'item:' OR substr(key, 1, 8) = 'expired:')",
            before_ms,
        )
        self._db.write("DELETE FROM unripe WHERE tick < ?", tick)
        self._db.write(
            "DELETE FROM receipt WHERE (SELECT count(*) FROM receipt AS newer"
            " WHERE newer.reader = receipt.reader AND newer.at > receipt.at) >= ?",
            MAX_EPOCHS_PER_PEER,
        )
        # What was announced, and nothing ever came of it: of each author only the newest ones.
        self._db.write(
            "DELETE FROM stream WHERE received = 0 AND frozen IS NULL"
            " AND n NOT IN (SELECT stream FROM page)"
            " AND n NOT IN (SELECT stream FROM item WHERE stream IS NOT NULL)"
            " AND (SELECT count(*) FROM stream AS newer WHERE newer.author = stream.author"
            " AND newer.n > stream.n) >= ?",
            MAX_EPOCHS_PER_PEER,
        )
        self._db.write(
            "DELETE FROM damage WHERE author IN"
            " (SELECT author FROM damage GROUP BY author HAVING count(*) > ?)",
            MAX_DAMAGED_PER_AUTHOR,
        )
