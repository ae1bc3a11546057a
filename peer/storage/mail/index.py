"""Full-text search over all sent and received items.

The index is created and updated lazily before a search, so sending and receiving cost nothing. It
holds copies of the text, so its rows are deleted with their items: once a day, and immediately
after an erasure.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.storage.database import Database, Store
from peer.storage.tokenizer import extract_body_text
from soma_protocol import canonical
from soma_protocol.knowledge import separate_cjk

_BATCH = 1_000  # Items per transaction, so that other processes can write in between.
_INDEX_EXISTS = "SELECT 1 FROM sqlite_master WHERE name = 'indexed_item'"


class MailIndex(Store):
    """The full-text index of messages, in the lazily created `mail_fts` and `indexed_item`."""

    def search(
        self, words: list[str], *, author: str | None, since_ms: int, max_hits: int
    ) -> list[int]:
        """Return the row ids of the items that match all words, by relevance and then recency.

        Call `update` first.

        Args:
            words: The words to look for. Each matches as a prefix.
            author: A full address, or None for all authors.
            since_ms: The earliest wall-clock time at which the item was stored here.
            max_hits: The maximum number of results.
        """
        rows = self._db.read(
            "SELECT item.row_id FROM mail_fts JOIN indexed_item"
            " ON indexed_item.row_id = mail_fts.rowid JOIN item"
            " ON item.row_id = indexed_item.row_id AND item.id = indexed_item.id"
            " WHERE mail_fts MATCH ?1 AND (?2 IS NULL OR item.author = ?2)"
            " AND item.stored_at >= ?3 ORDER BY bm25(mail_fts), item.row_id DESC LIMIT ?4",
            " ".join(f'"{separate_cjk(word)}" *' for word in words),
            author,
            since_ms,
            max_hits,
        )
        return [row[0] for row in rows]

    def update(self, progress: Callable[[int, int, str], None]) -> None:
        """Index new items and drop deleted ones, calling `progress(done, total, label)`."""
        self._create_tables()
        with self._db.transaction(durable=False):
            prune_index(self._db)
        rows = self._db.read(
            "SELECT item.row_id FROM item LEFT JOIN indexed_item ON indexed_item.id = item.id"
            " WHERE indexed_item.id IS NULL ORDER BY item.row_id"
        )
        row_ids = [row[0] for row in rows]
        for start in range(0, len(row_ids), _BATCH):
            with self._db.transaction(durable=False):
                self._index_items(row_ids[start : start + _BATCH])
            progress(min(start + _BATCH, len(row_ids)), len(row_ids), "items indexed")

    def _create_tables(self) -> None:
        if self._db.read_one(_INDEX_EXISTS) is not None:
            return
        self._db.require_full_text_search()
        with self._db.transaction(durable=False):
            self._db.write(
                "CREATE VIRTUAL TABLE IF NOT EXISTS mail_fts USING"
                " fts5(text, tokenize = 'unicode61 remove_diacritics 2')"
            )
            self._db.write(
                "CREATE TABLE IF NOT EXISTS indexed_item"
                " (row_id INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE)"
            )

    def _index_items(self, row_ids: list[int]) -> None:
        placeholders = ", ".join("?" * len(row_ids))
        rows = self._db.read(
            f"SELECT row_id, id, data, understood FROM item WHERE row_id IN ({placeholders})",
            *row_ids,
        )
        self._db.write_many(
            "INSERT OR REPLACE INTO indexed_item VALUES (?, ?)",
            [(row_id, item_id) for row_id, item_id, _, _ in rows],
        )
        self._db.write_many(
            # A concurrent search may have indexed the same items.
            "INSERT OR REPLACE INTO mail_fts (rowid, text) VALUES (?, ?)",
            [
                (row_id, separate_cjk(text))
                for row_id, _, data, understood in rows
                if understood and (text := _extract_item_text(data))
            ],
        )


def remove_from_index(db: Database, row_id: int) -> None:
    """Remove an item's text from the message index. Must be called inside a transaction."""
    if db.read_one(_INDEX_EXISTS) is not None:
        db.write("DELETE FROM mail_fts WHERE rowid = ?", row_id)


def prune_index(db: Database) -> None:
    """Remove deleted items from the message index. Must be called inside a transaction."""
    if db.read_one(_INDEX_EXISTS) is None:
        return
    # A row id may have been reused, so the item id is compared too.
    stale = db.read(
        "SELECT indexed_item.row_id FROM indexed_item LEFT JOIN item ON item.id = indexed_item.id"
        " AND item.row_id = indexed_item.row_id WHERE item.row_id IS NULL"
    )
    db.write_many("DELETE FROM mail_fts WHERE rowid = ?", stale)
    db.write_many("DELETE FROM indexed_item WHERE row_id = ?", stale)


def _extract_item_text(data: bytes) -> str:
    return extract_body_text(canonical.decode(data).get("body"))
