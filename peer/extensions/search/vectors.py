"""Store the embedding vectors of knowledge nodes, for semantic search.

Vectors are computed by a search or at the end of a tick, so storing an item costs nothing. A vector
is deleted with its node.

A segment is a range of `SEGMENT_ROWS` row ids. Once all its nodes exist and have their vectors, it
can get an index. That index is deleted in the transaction that changes or deletes one of them.

With a shared index, the home also records which vectors are unverified copies, and which items
have yet to be deleted from that index.

`peer.extensions.search.embedding` computes and compares the vectors.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from peer.home.storage.database import Database, Store
from peer.home.storage.nodes import SEARCHABLE_KINDS
from peer.knowledge.storage.index import NodeFilter
from soma_protocol import canonical
from soma_protocol.records import NamedTuple

SEGMENT_ROWS = 2_048
_BATCH = 500  # Deletions per request.
_KINDS = ", ".join(map(repr, SEARCHABLE_KINDS))
_UNEMBEDDED = (
    f"FROM node WHERE row_id BETWEEN ? AND ? AND +kind IN ({_KINDS})"
    " AND row_id NOT IN (SELECT row_id FROM vector)"
)
_MAX_ROW_ID = 2**63 - 1
_DELETE_SEGMENT = "DELETE FROM vector_segment WHERE number = ?"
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
    """Node embeddings and their index, in the tables `vector` and `vector_segment`."""

    def list_unembedded(self, max_nodes: int) -> list[int]:
        """Return the row ids of the newest nodes that need an embedding."""
        sql = f"SELECT row_id {_UNEMBEDDED} ORDER BY row_id DESC LIMIT ?"
        row_ids: list[int] = []
        for gap in reversed(_list_gaps(self._list_indexed())):
            row_ids += [row[0] for row in self._db.read(sql, *gap, max_nodes - len(row_ids))]
        return row_ids

    def count_unembedded(self) -> int:
        """Count the searchable nodes that have no embedding yet."""
        sql = f"SELECT count(*) {_UNEMBEDDED}"
        return sum(self._db.read_int(sql, *gap) for gap in _list_gaps(self._list_indexed()))

    def index_segments(self, build: Callable[[dict[int, bytes]], bytes]) -> None:
        """Give each complete segment an index, unless it has one.

        Args:
            build: Returns the serialized index of some embeddings, which are given by row id.
        """
        count = self._db.read_int("SELECT max(row_id) FROM node") // SEGMENT_ROWS
        for number in set(range(count)).difference(self._list_indexed()):
            rows = range(number * SEGMENT_ROWS, (number + 1) * SEGMENT_ROWS)
            if self._db.read_one(f"SELECT 1 {_UNEMBEDDED} LIMIT 1", rows[0], rows[-1]) is None:
                with self._db.atomic():
                    data = build(self.load_embeddings(rows))
                    self._db.write("REPLACE INTO vector_segment VALUES (?, ?)", number, data)

    def clear_segments(self) -> None:
        """Delete the indexes of all segments. The vectors stay."""
        with self._db.atomic():
            self._db.write("DELETE FROM vector_segment")

    def load_segments(self) -> dict[int, bytes]:
        """Return the serialized indexes, by segment number."""
        return dict(self._db.read_cached("SELECT number, data FROM vector_segment"))

    def put(self, vectors: Sequence[NodeVector]) -> None:
        """Store vectors, except those of deleted nodes. Copies require `enable_sharing`."""
        with self._db.atomic():
            existing = set(self._select_present("node", [vector.row_id for vector in vectors]))
            current = [vector for vector in vectors if vector.row_id in existing]
            self._db.write_many(
                "INSERT OR REPLACE INTO vector VALUES (?, ?)",
                [(vector.row_id, vector.embedding) for vector in current],
            )
            self._db.write_many(_DELETE_SEGMENT, [(row_id // SEGMENT_ROWS,) for row_id in existing])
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

    def load_matching(
        self, node_filter: NodeFilter, skipped_segments: Collection[int] = ()
    ) -> dict[int, bytes]:
        """Return the embeddings that pass a filter and are outside some segments, by row id."""
        sql = "SELECT node.row_id, embedding FROM vector, node WHERE node.row_id = vector.row_id"
        # In the order of an index, SQLite would read each page of vectors several times.
        sql += f" AND node.row_id BETWEEN ? AND ?{node_filter.sql} ORDER BY node.row_id"
        embeddings: dict[int, bytes] = {}
        for gap in _list_gaps(skipped_segments):
            embeddings.update(self._db.read(sql, *gap, *node_filter.values))
        return embeddings

    def _list_indexed(self) -> list[int]:
        return [row[0] for row in self._db.read("SELECT number FROM vector_segment")]

    def _is_sharing(self) -> bool:
        return self._db.read_one(_SHARING_TABLES_EXIST) is not None

    def _select_present(self, table: str, row_ids: Collection[int]) -> list[int]:
        rows = self._db.read(
            f"SELECT row_id FROM {table} WHERE row_id IN (SELECT value FROM json_each(?))",
            canonical.encode(list(row_ids)).decode(),
        )
        return [row[0] for row in rows]


def _list_gaps(segments: Collection[int]) -> list[tuple[int, int]]:
    """Return the first and last row id of each range outside the segments, in ascending order."""
    gaps = []
    first = 0
    for number in sorted(segments):
        if first < number * SEGMENT_ROWS:
            gaps.append((first, number * SEGMENT_ROWS - 1))
        first = (number + 1) * SEGMENT_ROWS
    return [*gaps, (first, _MAX_ROW_ID)]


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
    db.write(_DELETE_SEGMENT, row_id // SEGMENT_ROWS)
