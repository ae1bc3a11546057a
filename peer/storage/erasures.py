"""Published items that their authors took back: what is known of that, and how a home forgets.

Rules: only an author takes back what it published, and never a message. An item's row stays, with
who wrote it when and its id, so that it is known when it comes again; its text, and the salt that
would let somebody prove a guess of it, go wherever this home keeps them. Writers stand inside a
transaction. Not here: pages in the shared folder.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

from peer.storage.database import Database
from protocol import canonical
from protocol.messages import id_of_hash
from protocol.page import ALL, strike

notes_max = 20_000  # of one author; who takes back more is not believed that there was so much
_UNSCRUBBED = "unscrubbed"
_NOTE = "INSERT OR IGNORE INTO erased VALUES (?, ?, ?)"
_TO_SCRUB = "INSERT OR REPLACE INTO self (name, value) VALUES (?, 1)"
_CONTENT = ("attachments", "body", "salt")


class Erasures:
    """The table `erased`, and every copy of what it names."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def known(self, author: str) -> frozenset[str]:
        """The hashes of what an author took back."""
        rows = self._db.held("SELECT hash FROM erased WHERE author = ?", author)
        return frozenset(row[0] for row in rows)

    def hash_of(self, item: str) -> str | None:
        """The hash of an item that is held whole, None where its content is gone."""
        row = self._db.one("SELECT data FROM item WHERE id = ? AND state <> 'erased'", item)
        return None if row is None else hashlib.sha256(row[0]).hexdigest()

    def take_back(self, author: str, hashes: Iterable[str], day: int, *, mine: bool) -> int:
        """An author took these back: note it, forget the content; how many were not known.

        `mine`: I am that author, so that pages of mine may hold them.
        """
        row = self._db.one("SELECT count(*) FROM erased WHERE author = ?", author)
        room = None if mine or row is None else max(notes_max - int(row[0]), 0)
        fresh = [
            digest
            for digest in sorted(set(hashes))[:room]
            if self._db.write(_NOTE, author, digest, day)
        ]
        for digest in fresh:
            self._forget(author, id_of_hash(digest))
            if mine:
                self._strike(author, digest)
        return len(fresh)

    def since(self, day: int) -> list[str]:
        """The ids of what authors took back since that day of this home's life."""
        rows = self._db.read("SELECT hash FROM erased WHERE day >= ? ORDER BY hash", day)
        return [id_of_hash(row[0]) for row in rows]

    def forget_orphans(self, day: int) -> None:
        """What came from another cluster, and nobody brings any more, is known no more."""
        if not self._db.held("SELECT 1 FROM carried WHERE relay = '' LIMIT 1"):
            return
        from peer.storage.knowledge import Knowledge
        from peer.storage.relays import Relays

        known = Knowledge(self._db)
        with self._db.transaction():
            for id_ in Relays(self._db).orphans():
                node = known.get(id_)
                if node is not None and known.erase(node.author, id_, without_content):
                    self._db.write(_TO_SCRUB, _UNSCRUBBED)
                    digest = hashlib.sha256(node.data).hexdigest()
                    self._db.write(_NOTE, node.author, digest, day)  # for whoever carried it on
                    self._db.write(  # an answer to me is a message, too
                        "UPDATE item SET state = 'erased', data = ? WHERE id = ? AND mine = 0",
                        *(without_content(node.data), id_),
                    )

    def forget_notes(self, before_day: int) -> None:
        """Nobody offers any more what was taken back so long ago."""
        self._db.write("DELETE FROM erased WHERE day < ?", before_day)

    def scrub(self) -> None:
        """Overwrite what was erased since this was last done; in no transaction."""
        if self._db.one("SELECT 1 FROM self WHERE name = ?", _UNSCRUBBED) is None:
            return
        if self._db.scrub(("known_words", "words")):
            with self._db.transaction(durable=False):
                self._db.write("DELETE FROM self WHERE name = ?", _UNSCRUBBED)

    def _forget(self, author: str, item: str) -> None:
        # That somebody vouched for something, or contradicted it, stays; its words go.
        from peer.storage import mail_index, relays
        from peer.storage.knowledge import Knowledge

        was_known = Knowledge(self._db).erase(author, item, without_content)
        row = self._db.one(
            "SELECT n, data FROM item WHERE id = ? AND author = ? AND audience = 'all'",
            *(item, author),
        )
        if was_known or row is not None:
            self._db.write(_TO_SCRUB, _UNSCRUBBED)
        if row is None:
            return
        n, data = row
        bare = without_content(data)
        self._db.write("UPDATE item SET state = 'erased', data = ? WHERE n = ?", bare, n)
        self._db.write("DELETE FROM proposal WHERE id = ?", item)  # ballots on it stay
        relays.take_back(self._db, item)
        self._db.write(
            "UPDATE concern SET text = 'its author erased what it was', resolved = since"
            " WHERE item = ? OR (item IS NULL AND key = ?)",  # my own troubles have none
            *(item, f"item:{author}:{item}"),
        )
        self._db.write("DELETE FROM quarantine WHERE item = ?", item)
        self._db.write(  # an agent may have been asked
            "UPDATE task SET text = '', result = NULL, made = '{}' WHERE cause = ?", item
        )
        mail_index.forget(self._db, n)

    def _strike(self, author: str, digest: str) -> None:
        """My own pages are offered without it."""
        rows = self._db.read(
            "SELECT n, data FROM own_page JOIN own_page_data USING (n)"
            " WHERE audience = ? AND instr(data, ?) > 0",
            *(ALL, digest.encode()),
        )
        self._db.write_many(
            "UPDATE own_page_data SET data = ? WHERE n = ?",
            [(strike(data, author, frozenset({digest})), n) for n, data in rows],
        )


def without_content(data: bytes) -> bytes:
    """An item as its author wrote it, but for what it said."""
    value = canonical.decode(data)
    return canonical.encode({k: v for k, v in value.items() if k not in _CONTENT})
