"""Which files belong to which items, and which of them have to lie in the shared folder.

Rules: a file of mine stays in the shared folder while a page that names it is open. Not here: the
bytes (`blobs`), and what the shared folder holds.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from peer.storage.database import Database

if TYPE_CHECKING:
    from soma_protocol.messages import Item


class OfferedFile(NamedTuple):
    """A file of mine and the page that names it. `anew`: a reader found it damaged."""

    page_id: int
    sha256: str
    size: int
    needs_reupload: bool


_FROM_OPEN_ATTACHMENTS = (
    "FROM attachment JOIN item ON item.id = attachment.item LEFT JOIN own_page"
    " ON (own_page.epoch, own_page.audience, own_page.seq)"
    " = (item.epoch, item.audience, item.seq) WHERE attachment.open > 0 AND item.mine = 1"
)


class AttachmentStore:
    """The table `attachment`. Writers stand inside a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def add(self, items: Iterable[Item], *, is_local: bool) -> None:
        """Note what items name that were just kept."""
        rows = [
            (item.id, one.sha256, one.size, is_local, is_local)
            for item in items
            for one in item.head.attachments
        ]
        self._db.write_many("INSERT OR IGNORE INTO attachment VALUES (?, ?, ?, ?, ?)", rows)

    def list_offered(self, window: int) -> list[OfferedFile]:
        """Files of mine that open pages name; costs nothing where there are none.

        Of the messages to somebody only the first `window` pages count, which lie in the shared
        folder.
        """
        before = (
            "SELECT 1 FROM own_page AS other WHERE other.audience = own_page.audience"
            " AND other.covered_at IS NULL AND other.n < own_page.n LIMIT ?1"
        )
        rows = self._db.read(
            "SELECT own_page.n, sha256, size, open = 2"
            f" {_FROM_OPEN_ATTACHMENTS} AND own_page.n IS NOT NULL AND own_page.covered_at IS NULL"
            " AND item.state <> 'erased'"
            f" AND (own_page.audience = 'all' OR (SELECT count(*) FROM ({before})) < ?1)"
            " ORDER BY own_page.n, sha256",
            window,
        )
        return [OfferedFile(n, sha256, size, bool(anew)) for n, sha256, size, anew in rows]

    def list_finished(self) -> list[tuple[str, str]]:
        """(item, file) of mine that nobody waits for any more, since this was settled last."""
        rows = self._db.read(
            f"SELECT item.id, sha256 {_FROM_OPEN_ATTACHMENTS} AND item.state <> 'waiting'"
            " AND (own_page.n IS NULL OR own_page.covered_at IS NOT NULL OR item.state = 'erased')"
        )
        return [(row[0], row[1]) for row in rows]

    def mark_finished(self, finished: Iterable[tuple[str, str]]) -> None:
        """These need not lie in the shared folder any more."""
        self._db.write_many(
            "UPDATE attachment SET open = 0 WHERE item = ? AND sha256 = ?", list(finished)
        )

    def mark_damaged(self, epoch: str, audience: str, seqs: Iterable[int]) -> None:
        """A reader finds files of these pages damaged: all of theirs are to be written anew."""
        self._db.write_many(
            "UPDATE attachment SET open = 2 WHERE open = 1 AND mine = 1 AND"
            " (SELECT (epoch, audience, seq) = (?, ?, ?) FROM item WHERE id = attachment.item)",
            [(epoch, audience, seq) for seq in seqs],
        )

    def mark_reuploaded(self, names: Iterable[str]) -> None:
        """These files, which readers found damaged, were mended."""
        self._db.write_many(
            "UPDATE attachment SET open = 1 WHERE open = 2 AND sha256 = ?", [(n,) for n in names]
        )

    def filter_local(self, names: Iterable[str]) -> set[str]:
        """Those of these files that belong to something I wrote and still remember."""
        found = set()
        for name in names:
            if self._db.read_one("SELECT 1 FROM attachment WHERE sha256 = ? AND mine = 1", name):
                found.add(name)
        return found

    def list_needed(self) -> set[str]:
        """Files that this home has to keep."""
        rows = self._db.read(
            "SELECT sha256 FROM attachment JOIN item ON item.id = attachment.item"
            " LEFT JOIN own_page ON (own_page.epoch, own_page.audience, own_page.seq)"
            " = (item.epoch, item.audience, item.seq) WHERE attachment.mine = 0"
            " OR item.state IN ('asked', 'waiting')"
            " OR (own_page.n IS NOT NULL AND item.state <> 'erased'"
            " AND (item.kind <> 'relay' OR covered_at IS NULL))"
        )
        return {row[0] for row in rows}

    def release(self, item_ids: Iterable[str]) -> None:
        """What I was given for others need not be kept for these any more."""
        self._db.write_many("DELETE FROM attachment WHERE item = ?", [(one,) for one in item_ids])

    def list_for_item(self, item_id: str) -> set[str]:
        """The files that an item names."""
        rows = self._db.read("SELECT sha256 FROM attachment WHERE item = ?", item_id)
        return {row[0] for row in rows}

    def sum_received_bytes(self) -> Mapping[str, int]:
        """Bytes of the files of others, by the full address of whoever wrote to me."""
        rows = self._db.read(
            "SELECT author, sum(size) FROM (SELECT DISTINCT author, sha256, size FROM attachment"
            " JOIN item ON item.id = attachment.item WHERE attachment.mine = 0) GROUP BY author"
        )
        return {row[0]: row[1] for row in rows}

    def prune(self) -> None:
        """What hangs on items that are gone."""
        self._db.write("DELETE FROM attachment WHERE item NOT IN (SELECT id FROM item)")
        self._db.write(
            "DELETE FROM attachment WHERE open = 0"
            " AND item IN (SELECT id FROM item WHERE state IN ('erased', 'cancelled', 'dropped'))"
        )
        self._db.write("DELETE FROM encrypted WHERE item NOT IN (SELECT id FROM item)")

    def save_plaintext(self, item_id: str, plaintext: bytes, thread: str | None) -> None:
        """What I wrote, before it was encrypted, and the thread that it names inside."""
        self._db.write("INSERT OR IGNORE INTO encrypted VALUES (?, ?)", item_id, plaintext)
        self.set_thread(item_id, thread)

    def set_thread(self, item_id: str, thread: str | None) -> None:
        """An encrypted item belongs to the thread that it names inside."""
        if thread is not None:
            self._db.write("UPDATE item SET thread = ? WHERE id = ?", thread, item_id)

    def get_plaintext(self, item_id: str) -> bytes | None:
        """The same, or None."""
        row = self._db.read_one("SELECT plain FROM encrypted WHERE item = ?", item_id)
        return None if row is None else bytes(row[0])
