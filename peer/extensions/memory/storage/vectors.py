"""Store the embedding vectors of knowledge nodes, for semantic search.

Each node has a full embedding in its own row, and a compact code that is packed with many others
for fast scanning. Vectors are computed lazily by a search or at the end of a tick, so storing
an item costs nothing. Progress is kept as ranges of row ids, so nothing is scanned twice. A vector
is deleted with its node.

With a shared index, the home also records which vectors are unverified copies, and which items
have yet to be deleted from that index.

`peer.extensions.memory.embedding` computes and compares the vectors.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import NamedTuple

from peer.kernel.storage.database import Database, Store
from peer.kernel.storage.knowledge.index import SEARCHABLE_KINDS
from soma_protocol import canonical

CODE_BYTES = 48
_CODES_PER_ROW = 1_024  # Balances few rows to read against little to rewrite for a new code.
_BATCH = 500  # Deletions per request.
_KINDS = ", ".join(map(repr, SEARCHABLE_KINDS))
_SHARING_TABLES_EXIST = "SELECT 1 FROM sqlite_master WHERE name = 'vector_copy'"
_SHARING_TABLES = (
    "CREATE TABLE IF NOT EXISTS vector_copy (row_id INTEGER PRIMARY KEY)",
    "CREATE TABLE IF NOT EXISTS vector_deletion (id TEXT PRIMARY KEY) WITHOUT ROWID",
)

RowRange = tuple[int, int]  # An inclusive range of node row ids.


class NodeVector(NamedTuple):
    """The embedding of a knowledge node, in full and as a compact 48-byte code."""

    row_id: int
    code: bytes
    embedding: bytes
    is_copy: bool = False  # Whether it came from the shared index.


class VectorStore(Store):
    """Node embeddings, in the tables `vector`, `vector_code` and `vector_range`."""

    def list_unembedded(self, max_nodes: int) -> tuple[list[tuple[int, bytes]], RowRange | None]:
        """Return the next batch of nodes that need an embedding, newest first.

        Returns:
            The (row id, encoded item) pairs, and the range to pass to `put`. The range is None if
            all nodes are embedded.
        """
        for low, high in self._find_gaps():
            rows = self._db.read(
                f"SELECT row_id, data FROM node WHERE row_id BETWEEN ? AND ? AND kind IN ({_KINDS})"
                " ORDER BY row_id DESC LIMIT ?",
                low,
                high,
                max_nodes,
            )
            covers_gap = len(rows) < max_nodes
            return [(row_id, data) for row_id, data in rows], (
                low if covers_gap else rows[-1][0],
                high,
            )
        return [], None

    def count_unembedded(self) -> int:
        """Count the searchable nodes that have no embedding yet."""
        sql = f"SELECT count(*) FROM node WHERE row_id BETWEEN ? AND ? AND kind IN ({_KINDS})"
        return sum(self._db.read_int(sql, *gap) for gap in self._find_gaps())

    def put(self, vectors: Sequence[NodeVector], covered: RowRange | None = None) -> None:
        """Store vectors, skipping any node that was deleted meanwhile.

        Args:
            vectors: The vectors. Copies require `enable_sharing`.
            covered: A range from `list_unembedded` in which every node now has a vector.
        """
        with self._db.atomic():
            existing = set(self._select_present("node", [vector.row_id for vector in vectors]))
            current = [vector for vector in vectors if vector.row_id in existing]
            self._db.write_many(
                "INSERT OR REPLACE INTO vector VALUES (?, ?)",
                [(vector.row_id, vector.embedding) for vector in current],
            )
            chunks: dict[int, list[NodeVector]] = defaultdict(list)
            for vector in current:
                chunks[vector.row_id // _CODES_PER_ROW].append(vector)
            for chunk, chunk_vectors in chunks.items():
                _set_codes(
                    self._db, chunk, [(vector.row_id, vector.code) for vector in chunk_vectors]
                )
            if self._is_sharing():
                self._db.write_many(
                    "DELETE FROM vector_copy WHERE row_id = ?", [(row_id,) for row_id in existing]
                )
                self._db.write_many(
                    "INSERT INTO vector_copy VALUES (?)",
                    [(vector.row_id,) for vector in current if vector.is_copy],
                )
            if covered is not None:
                self._mark_covered(*covered)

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

    def load_codes(self) -> tuple[list[int], bytes]:
        """Return the first row id of each chunk, and all compact codes concatenated.

        A row id without a vector has a code of zeros.
        """
        rows = self._db.read("SELECT chunk, codes FROM vector_code ORDER BY chunk")
        return [row[0] * _CODES_PER_ROW for row in rows], b"".join(row[1] for row in rows)

    @staticmethod
    def position_to_row_id(chunk_starts: Sequence[int], position: int) -> int:
        """Convert an index into the codes from `load_codes` to a node's row id."""
        return chunk_starts[position // _CODES_PER_ROW] + position % _CODES_PER_ROW

    def load_embeddings(
        self, row_ids: Sequence[int], where: str = "", *values: object
    ) -> dict[int, bytes]:
        """Return the full embeddings of some nodes, by row id.

        Args:
            row_ids: The nodes' row ids.
            where: A further SQL condition on `node`, starting with AND, such as `NodeFilter.sql`.
            *values: The parameters of that condition.
        """
        rows = self._db.read(
            "SELECT vector.row_id, embedding FROM vector JOIN node ON node.row_id = vector.row_id"
            f" WHERE vector.row_id IN (SELECT value FROM json_each(?)){where}",
            canonical.encode(list(row_ids)).decode(),
            *values,
        )
        return dict(rows)

    def _is_sharing(self) -> bool:
        return self._db.read_one(_SHARING_TABLES_EXIST) is not None

    def _select_present(self, table: str, row_ids: Collection[int]) -> list[int]:
        rows = self._db.read(
            f"SELECT row_id FROM {table} WHERE row_id IN (SELECT value FROM json_each(?))",
            canonical.encode(list(row_ids)).decode(),
        )
        return [row[0] for row in rows]

    def _find_gaps(self) -> list[RowRange]:
        """Return the ranges of row ids that have not been embedded, newest first."""
        top = self._db.read_int("SELECT max(row_id) FROM node")
        covered = self._db.read(
            "SELECT first_row_id, last_row_id FROM vector_range ORDER BY 1 DESC"
        )
        gaps = []
        for low, high in covered:
            if high < top:
                gaps.append((high + 1, top))
            top = low - 1
        return [*gaps, (1, top)] if top > 0 else gaps

    def _mark_covered(self, low: int, high: int) -> None:
        """Record a range as embedded, merging it with adjacent ranges."""
        adjacent = self._db.read(
            "SELECT first_row_id, last_row_id FROM vector_range WHERE first_row_id <= ? + 1"
            " AND last_row_id >= ? - 1",
            high,
            low,
        )
        self._db.write_many(
            "DELETE FROM vector_range WHERE first_row_id = ?", [(row[0],) for row in adjacent]
        )
        self._db.write(
            "INSERT INTO vector_range VALUES (?, ?)",
            min([low, *(row[0] for row in adjacent)]),
            max([high, *(row[1] for row in adjacent)]),
        )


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
    if db.write("DELETE FROM vector WHERE row_id = ?", row_id):
        _set_codes(db, row_id // _CODES_PER_ROW, [(row_id, bytes(CODE_BYTES))])


def _set_codes(db: Database, chunk: int, codes: Sequence[tuple[int, bytes]]) -> None:
    row = db.read_one("SELECT codes FROM vector_code WHERE chunk = ?", chunk)
    packed = bytearray(_CODES_PER_ROW * CODE_BYTES) if row is None else bytearray(row[0])
    for row_id, code in codes:
        start = row_id % _CODES_PER_ROW * CODE_BYTES
        packed[start : start + CODE_BYTES] = code
    db.write("INSERT OR REPLACE INTO vector_code VALUES (?, ?)", chunk, bytes(packed))
