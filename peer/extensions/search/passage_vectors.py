"""Store the embedding vectors of the passages of an agent's past.

Like the index of those passages, the table is created on first use. A trigger deletes a vector in
the transaction that deletes its passage (PAST-3), even after the `embed` extra has been removed.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from peer.home.storage.database import Store

_BLOCK_ROWS = 2_048
_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS memory_vector (id INTEGER PRIMARY KEY, embedding BLOB NOT NULL)",
    "CREATE TRIGGER IF NOT EXISTS memory_vector_deleted AFTER DELETE ON memory_passage"
    " BEGIN DELETE FROM memory_vector WHERE id = OLD.id; END",
)
# An answer such as "14 euros" has a meaning only together with its question.
_TEXTS = (
    "SELECT id, CASE kind WHEN 'answer' THEN context || ' ' || text ELSE text END AS content"
    " FROM memory_passage CROSS JOIN memory_fts ON memory_fts.rowid = id"
)
_UNEMBEDDED = "SELECT id FROM memory_passage WHERE id NOT IN (SELECT id FROM memory_vector)"


class PassageVectorStore(Store):
    """The table `memory_vector`. Call `MemoryStore.create` and then `create` first."""

    def create(self) -> None:
        """Create the table if it is missing."""
        if not self._db.read_one("SELECT 1 FROM sqlite_master WHERE name = 'memory_vector'"):
            with self._db.atomic():
                for statement in _SCHEMA:
                    self._db.write(statement)

    def list_unembedded(self) -> list[int]:
        """Return the ids of the passages without a vector, the last indexed first."""
        return [row[0] for row in self._db.read(f"{_UNEMBEDDED} ORDER BY id DESC")]

    def load_texts(self, ids: list[int]) -> dict[int, str]:
        """Return the texts to embed for those of some passages that still exist, by id."""
        return dict(self._db.read_batched(f"{_TEXTS} WHERE id IN (:batch)", ids))

    def put(self, texts: Mapping[int, str], embeddings: Mapping[int, bytes]) -> None:
        """Store the embeddings of a result of `load_texts`, as little-endian float16.

        A passage that was deleted meanwhile gets none, and neither does another that took its id.
        """
        with self._db.atomic():
            current = self.load_texts(list(texts))
            self._db.write_many(
                "INSERT OR REPLACE INTO memory_vector VALUES (?, ?)",
                [(id, embeddings[id]) for id, text in current.items() if text == texts[id]],
            )

    def iter_blocks(self) -> Iterator[dict[int, bytes]]:
        """Yield all embeddings by id, in blocks, so that a long past needs little memory."""
        sql = "SELECT id, embedding FROM memory_vector WHERE id > ? ORDER BY id LIMIT ?"
        last_id = 0
        while rows := self._db.read(sql, last_id, _BLOCK_ROWS):
            yield dict(rows)
            last_id = rows[-1][0]
