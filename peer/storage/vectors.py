"""What known things mean, as vectors: their codes in rows of many, each whole one in its own row.

Rules: whoever folds pays nothing, whoever recalls by meaning brings this up to date (outside of
ticks). What is done is kept as ranges of numbers, so that nothing is looked for where nothing is
new. A vector goes with its node. Not here: how vectors are made (`peer.knowledge.embedding`), and
compared.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from peer.storage.database import Database
from peer.storage.knowledge_index import SEARCHABLE_KINDS

CODE_BYTES = 48
_CODES_PER_ROW = 1_024  # codes in one row: few rows to read, and little to write for a new one
_BATCH = 500  # values in one question
_TABLES_EXIST = "SELECT 1 FROM sqlite_master WHERE name = 'vector'"
_KINDS = ", ".join(map(repr, SEARCHABLE_KINDS))
_TABLES = (
    "CREATE TABLE IF NOT EXISTS vector (n INTEGER PRIMARY KEY, whole BLOB NOT NULL)",
    "CREATE TABLE IF NOT EXISTS vector_code (chunk INTEGER PRIMARY KEY, codes BLOB NOT NULL)",
    "CREATE TABLE IF NOT EXISTS vector_done (low INTEGER PRIMARY KEY, high INTEGER NOT NULL)",
)

RowRange = tuple[int, int]  # of numbers of nodes, both ends in it


class NodeVector(NamedTuple):
    """Of the node `n`: its code, 48 bytes, and its vector in whole."""

    row_id: int
    code: bytes
    embedding: bytes


class VectorStore:
    """The tables `vector`, `vector_code` and `vector_done`, made when they are first needed."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def list_unembedded(self, max_nodes: int) -> tuple[list[tuple[int, bytes]], RowRange | None]:
        """(number, data) of the newest nodes without a vector, and the range they stand for.

        The range is None where nothing is left to do.
        """
        for low, high in self._find_gaps():
            rows = self._db.read(
                f"SELECT n, data FROM node WHERE n BETWEEN ? AND ? AND kind IN ({_KINDS})"
                " ORDER BY n DESC LIMIT ?",
                *(low, high, max_nodes),
            )
            whole = len(rows) < max_nodes
            return [(n, data) for n, data in rows], (low if whole else rows[-1][0], high)
        return [], None

    def count_unembedded(self) -> int:
        """How many nodes have no vector yet."""
        counts = [
            self._db.read(
                f"SELECT count(*) FROM node WHERE n BETWEEN ? AND ? AND kind IN ({_KINDS})", *gap
            )[0][0]
            for gap in self._find_gaps()
        ]
        return sum(counts)

    def put(self, vectors: Sequence[NodeVector], covered: RowRange) -> None:
        """Keep the vectors of all nodes in a range; of nodes that went meanwhile nothing stays."""
        self._create_tables()
        with self._db.atomic():
            here = self._filter_existing([one.row_id for one in vectors])
            kept = [one for one in vectors if one.row_id in here]
            self._db.write_many(
                "INSERT OR REPLACE INTO vector VALUES (?, ?)",
                [(one.row_id, one.embedding) for one in kept],
            )
            chunks: dict[int, list[NodeVector]] = defaultdict(list)
            for one in kept:
                chunks[one.row_id // _CODES_PER_ROW].append(one)
            for chunk, several in chunks.items():
                _set_codes(self._db, chunk, [(one.row_id, one.code) for one in several])
            self._mark_covered(*covered)

    def load_codes(self) -> tuple[list[int], bytes]:
        """The numbers at which rows of codes begin, and all codes; of no node a code of zeros."""
        if self._db.read_one(_TABLES_EXIST) is None:
            return [], b""
        rows = self._db.read("SELECT chunk, codes FROM vector_code ORDER BY chunk")
        return [row[0] * _CODES_PER_ROW for row in rows], b"".join(row[1] for row in rows)

    @staticmethod
    def position_to_row_id(chunk_starts: Sequence[int], position: int) -> int:
        """The number of the node whose code stands at a place of `codes`."""
        return chunk_starts[position // _CODES_PER_ROW] + position % _CODES_PER_ROW

    def load_embeddings(
        self, row_ids: Sequence[int], where: str = "", *values: object
    ) -> dict[int, bytes]:
        """Vectors by the numbers of their nodes, of those nodes that fit a condition."""
        found: dict[int, bytes] = {}
        for start in range(0, len(row_ids), _BATCH):
            part = row_ids[start : start + _BATCH]
            found |= {
                row[0]: row[1]
                for row in self._db.read(
                    "SELECT vector.n, vector.whole FROM vector JOIN node ON node.n = vector.n"
                    f" WHERE vector.n IN ({', '.join('?' * len(part))}){where}",
                    *(*part, *values),
                )
            }
        return found

    def _filter_existing(self, row_ids: Sequence[int]) -> set[int]:
        marks = ", ".join("?" * len(row_ids))
        return {
            row[0] for row in self._db.read(f"SELECT n FROM node WHERE n IN ({marks})", *row_ids)
        }

    def _find_gaps(self) -> list[RowRange]:
        """Ranges of numbers that are not done, the newest first."""
        row = self._db.read_one("SELECT max(n) FROM node")
        top = 0 if row is None or row[0] is None else int(row[0])
        done = []
        if self._db.read_one(_TABLES_EXIST) is not None:
            done = self._db.read("SELECT low, high FROM vector_done ORDER BY low DESC")
        found = []
        for low, high in done:
            if high < top:
                found.append((high + 1, top))
            top = low - 1
        return [*found, (1, top)] if top > 0 else found

    def _mark_covered(self, low: int, high: int) -> None:
        """A range is done; it grows together with those that it touches."""
        touched = self._db.read(
            "SELECT low, high FROM vector_done WHERE low <= ? + 1 AND high >= ? - 1", high, low
        )
        self._db.write_many("DELETE FROM vector_done WHERE low = ?", [(row[0],) for row in touched])
        self._db.write(
            "INSERT INTO vector_done VALUES (?, ?)",
            *(min([low, *(row[0] for row in touched)]), max([high, *(row[1] for row in touched)])),
        )

    def _create_tables(self) -> None:
        if self._db.read_one(_TABLES_EXIST) is None:
            with self._db.atomic():
                for table in reversed(_TABLES):  # the first one says that all are there
                    self._db.write(table)


def delete_vector(db: Database, row_id: int) -> None:
    """A node has no vector any more; inside a transaction."""
    if db.read_one(_TABLES_EXIST) is not None and db.write(
        "DELETE FROM vector WHERE n = ?", row_id
    ):
        _set_codes(db, row_id // _CODES_PER_ROW, [(row_id, bytes(CODE_BYTES))])


def _set_codes(db: Database, chunk: int, codes: Sequence[tuple[int, bytes]]) -> None:
    row = db.read_one("SELECT codes FROM vector_code WHERE chunk = ?", chunk)
    changed = bytearray(_CODES_PER_ROW * CODE_BYTES) if row is None else bytearray(row[0])
    for n, code in codes:
        start = n % _CODES_PER_ROW * CODE_BYTES
        changed[start : start + CODE_BYTES] = code
    db.write("INSERT OR REPLACE INTO vector_code VALUES (?, ?)", chunk, bytes(changed))
