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
from soma_protocol import canonical
from soma_protocol.messages import id_of_hash
from soma_protocol.page import ALL, erase_items

MAX_ERASURES_PER_AUTHOR = (
    20_000  # of one author; who takes back more is not believed that there was so much
)
_PURGE_PENDING_KEY = "unscrubbed"
_INSERT_ERASURE = "INSERT OR IGNORE INTO erased VALUES (?, ?, ?)"
_SET_FLAG = "INSERT OR REPLACE INTO self (name, value) VALUES (?, 1)"
_CONTENT_FIELDS = ("attachments", "body", "salt")


class ErasureStore:
    """The table `erased`, and every copy of what it names."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def get_erased_hashes(self, author: str) -> frozenset[str]:
        """The hashes of what an author took back."""
        rows = self._db.read_cached("SELECT hash FROM erased WHERE author = ?", author)
        return frozenset(row[0] for row in rows)

    def get_item_hash(self, item_id: str) -> str | None:
        """The hash of an item that is held whole, None where its content is gone."""
        row = self._db.read_one("SELECT data FROM item WHERE id = ? AND state <> 'erased'", item_id)
        return None if row is None else hashlib.sha256(row[0]).hexdigest()

    def erase(self, author: str, hashes: Iterable[str], day: int, *, is_local: bool) -> int:
        """An author took these back: note it, forget the content; how many were not known.

        `mine`: I am that author, so that pages of mine may hold them.
        """
        row = self._db.read_one("SELECT count(*) FROM erased WHERE author = ?", author)
        room = None if is_local or row is None else max(MAX_ERASURES_PER_AUTHOR - int(row[0]), 0)
        fresh = [
            digest
            for digest in sorted(set(hashes))[:room]
            if self._db.write(_INSERT_ERASURE, author, digest, day)
        ]
        for digest in fresh:
            self._erase_content(author, id_of_hash(digest))
            if is_local:
                self._redact_own_pages(author, digest)
        return len(fresh)

    def list_erased_since(self, day: int) -> list[str]:
        """The ids of what authors took back since that day of this home's life."""
        rows = self._db.read("SELECT hash FROM erased WHERE day >= ? ORDER BY hash", day)
        return [id_of_hash(row[0]) for row in rows]

    def erase_orphans(self, day: int) -> None:
        """What came from another cluster, and nobody brings any more, is known no more."""
        if not self._db.read_cached("SELECT 1 FROM carried WHERE relay = '' LIMIT 1"):
            return
        from peer.storage.knowledge import KnowledgeStore
        from peer.storage.relays import RelayStore

        known = KnowledgeStore(self._db)
        with self._db.transaction():
            for id_ in RelayStore(self._db).collect_orphans():
                node = known.get(id_)
                if node is not None and known.erase(node.author, id_, strip_content):
                    self._db.write(_SET_FLAG, _PURGE_PENDING_KEY)
                    digest = hashlib.sha256(node.data).hexdigest()
                    self._db.write(
                        _INSERT_ERASURE, node.author, digest, day
                    )  # for whoever carried it on
                    self._db.write(  # an answer to me is a message, too
                        "UPDATE item SET state = 'erased', data = ? WHERE id = ? AND mine = 0",
                        *(strip_content(node.data), id_),
                    )

    def prune(self, before_day: int) -> None:
        """Nobody offers any more what was taken back so long ago."""
        self._db.write("DELETE FROM erased WHERE day < ?", before_day)

    def purge_if_needed(self) -> None:
        """Overwrite what was erased since this was last done; in no transaction."""
        if self._db.read_one("SELECT 1 FROM self WHERE name = ?", _PURGE_PENDING_KEY) is None:
            return
        if self._db.purge_deleted(("known_words", "words")):
            with self._db.transaction(durable=False):
                self._db.write("DELETE FROM self WHERE name = ?", _PURGE_PENDING_KEY)

    def _erase_content(self, author: str, item_id: str) -> None:
        # That somebody vouched for something, or contradicted it, stays; its words go.
        from peer.storage import mail_index, relays
        from peer.storage.knowledge import KnowledgeStore

        was_known = KnowledgeStore(self._db).erase(author, item_id, strip_content)
        row = self._db.read_one(
            "SELECT n, data FROM item WHERE id = ? AND author = ? AND audience = 'all'",
            *(item_id, author),
        )
        if was_known or row is not None:
            self._db.write(_SET_FLAG, _PURGE_PENDING_KEY)
        if row is None:
            return
        n, data = row
        bare = strip_content(data)
        self._db.write("UPDATE item SET state = 'erased', data = ? WHERE n = ?", bare, n)
        self._db.write("DELETE FROM proposal WHERE id = ?", item_id)  # ballots on it stay
        relays.withdraw_relay(self._db, item_id)
        self._db.write(
            "UPDATE concern SET text = 'its author erased what it was', resolved = since"
            " WHERE item = ? OR (item IS NULL AND key = ?)",  # my own troubles have none
            *(item_id, f"item:{author}:{item_id}"),
        )
        self._db.write("DELETE FROM quarantine WHERE item = ?", item_id)
        self._db.write(  # an agent may have been asked
            "UPDATE task SET text = '', result = NULL, made = '{}' WHERE cause = ?", item_id
        )
        mail_index.remove_from_index(self._db, n)

    def _redact_own_pages(self, author: str, digest: str) -> None:
        """My own pages are offered without it."""
        rows = self._db.read(
            "SELECT n, data FROM own_page JOIN own_page_data USING (n)"
            " WHERE audience = ? AND instr(data, ?) > 0",
            *(ALL, digest.encode()),
        )
        self._db.write_many(
            "UPDATE own_page_data SET data = ? WHERE n = ?",
            [(erase_items(data, author, frozenset({digest})), n) for n, data in rows],
        )


def strip_content(data: bytes) -> bytes:
    """An item as its author wrote it, but for what it said."""
    value = canonical.decode(data)
    return canonical.encode({k: v for k, v in value.items() if k not in _CONTENT_FIELDS})
