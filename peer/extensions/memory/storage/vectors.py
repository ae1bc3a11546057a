"""Store the embedding vectors of knowledge nodes, for semantic search.

Vectors are computed by a search or at the end of a tick, so storing an item costs nothing. A vector
is deleted with its node.

With a shared index, the home also records which vectors are unverified copies, and which items
have yet to be deleted from that index.

`peer.extensions.memory.embedding` computes and compares the vectors.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from peer.home.storage.database import Database, Store
from peer.home.storage.nodes import SEARCHABLE_KINDS
from peer.knowledge.storage.index import NodeFilter
from soma_protocol import canonical

_BATCH = 500  # Deletions per request.
_KINDS = ", ".join(map(repr, SEARCHABLE_KINDS))
_UNEMBEDDED = f"FROM node WHERE kind IN ({_KINDS}) AND row_id NOT IN (SELECT row_id FROM vector)"
_SHARING_TABLES_EXIST = "SELECT 1 FROM sqlite_master WHERE name = 'vector_copy'"
_SHARING_TABLES = (
    "CREATE TABLE IF NOT EXISTS vector_copy (row_id INTEGER PRIMARY KEY)",
    "CREATE TABLE IF NOT EXISTS vector_deletion (id TEXT PRIMARY KEY) WITHOUT ROWID",
)


class NodeVector(NamedTuple):
    """The embedding of a knowledge node, as little-endian float16."""

    row_id: int
    embedding: bytes
    is_copy: bool = False  # Whether it came from the shared index.


class VectorStore(Store):
    """Node embeddings, in the table `vector`."""

    def list_unembedded(self, max_nodes: int) -> list[int]:
        """Return the row ids of the newest nodes that need an embedding."""
        rows = self._db.read(f"SELECT row_id {_UNEMBEDDED} ORDER BY row_id DESC LIMIT ?", max_nodes)
        return [row[0] for row in rows]

    def count_unembedded(self) -> int:
        """Count the searchable nodes that have no embedding yet."""
        return self._db.read_int(f"SELECT count(*) {_UNEMBEDDED}")

    def put(self, vectors: Sequence[NodeVector]) -> None:
        """Store vectors, except those of deleted nodes. Copies require `enable_sharing`."""
        with self._db.atomic():
            existing = set(self._select_present("node", [vector.row_id for vector in vectors]))
            current = [vector for vector in vectors if vector.row_id in existing]
            self._db.write_many(
                "INSERT OR REPLACE INTO vector VALUES (?, ?)",
                [(vector.row_id, vector.embedding) for vector in current],
            )
            if self._is_sharing():
                self._db.write_many(
                    "DELETE FROM vector_copy WHERE row_id = ?", [(row_id,) for row_id in existing]
                )
                self._db.write_many(
                    "INSERT INTO vector_copy VALUES (?)",
                    [(vector.row_id,) for vector in current if vector.is_copy],
                )

    def enable_sharing(self) -> None:
        """Start to record copies and deletions for a shared index."""
        if not self._is_sharing():
            with self._db.atomic():
                for table in _SHARING_TABLES:
                    self._db.write(table)

    def filter_missing(self, row_ids: Collection[int]) -> list[int]:
        """Return those of the row ids that have no vector."""
        return sorted(set(row_ids).difference(self._select_present("vector", row_ids)))

    def filter_copies(self, row_ids: Collection[int]) -> list[int]:
        """Return those of the row ids whose vectors are unverified copies."""
        return self._select_present("vector_copy", row_ids) if self._is_sharing() else []

    def list_row_ids(self) -> list[int]:
        """Return the row ids of all nodes that have a vector."""
        return [row[0] for row in self._db.read("SELECT row_id FROM vector")]

    def list_deletions(self) -> list[str]:
        """Return the next batch of item ids to delete from the shared index."""
        if not self._is_sharing():
            return []
        return [row[0] for row in self._db.read("SELECT id FROM vector_deletion LIMIT ?", _BATCH)]

    def finish_deletions(self, item_ids: Sequence[str]) -> None:
        """Record that these items are no longer in the shared index."""
        with self._db.atomic():
            self._db.write_many(
                "DELETE FROM vector_deletion WHERE id = ?", [(item_id,) for item_id in item_ids]
            )

    def load_embeddings(self, row_ids: Collection[int]) -> dict[int, bytes]:
        """Return the embeddings of some nodes, by row id."""
        sql = "SELECT * FROM vector WHERE row_id IN (SELECT value FROM json_each(?))"
        return dict(self._db.read(sql, canonical.encode(list(row_ids)).decode()))

    def load_matching(self, node_filter: NodeFilter) -> dict[int, bytes]:
        """Return the embeddings of all nodes that pass a filter, by row id."""
        sql = "SELECT node.row_id, embedding FROM vector, node WHERE node.row_id = vector.row_id"
        # In the order of an index, SQLite would read each page of vectors several times.
        sql += f"{node_filter.sql} ORDER BY node.row_id"
        return dict(self._db.read(sql, *node_filter.values))

    def _is_sharing(self) -> bool:
        return self._db.read_one(_SHARING_TABLES_EXIST) is not None

    def _select_present(self, table: str, row_ids: Collection[int]) -> list[int]:
        rows = self._db.read(
            f"SELECT row_id FROM {table} WHERE row_id IN (SELECT value FROM json_each(?))",
            canonical.encode(list(row_ids)).decode(),
        )
        return [row[0] for row in rows]


def delete_vector(db: Database, row_id: int, published_id: str | None) -> None:
    """Delete a node's vector, if it has one. Must be called inside a transaction.

    Args:
        db: The home's database.
        row_id: The node's row id.
        published_id: The item's id if it was published, and so may be in a shared index.
    """
    if published_id is not None and db.read_one(_SHARING_TABLES_EXIST) is not None:
        db.write("DELETE FROM vector_copy WHERE row_id = ?", row_id)
        db.write("INSERT OR IGNORE INTO vector_deletion VALUES (?)", published_id)
    db.write("DELETE FROM vector WHERE row_id = ?", row_id)
