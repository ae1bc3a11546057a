"""Proofs that somebody used its key twice, lied to two readers, or voted two ways."""

from __future__ import annotations

from typing import NamedTuple

from peer.storage.database import Database
from soma_protocol import DAY_MS


class MisbehaviourProof(NamedTuple):
    """That `about`, a full address, did something of this kind under the key `by`.

    `day`: the day of this home's life on which it was found.
    """

    offender: str
    kind: str
    key: str
    day: int


class MisbehaviourStore:
    """The table `evidence`. Writers stand inside a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def add(self, offender: str, kind: str, key: str, data: bytes, now_ms: int) -> None:
        """Keep what proves it; the same thing under the same key counts once."""
        self._db.write(
            "INSERT OR IGNORE INTO evidence (about, kind, by, data, at, day) VALUES (?, ?, ?, ?, ?,"
            " coalesce((SELECT CAST(value AS INTEGER) / ? FROM self WHERE name = 'lived_ms'), 0))",
            *(offender, kind, key, data, now_ms, DAY_MS),
        )

    def list_for_peer(self, offender: str) -> list[MisbehaviourProof]:
        """Everything proved of somebody, the oldest first."""
        rows = self._db.read_cached(
            "SELECT about, kind, by, day FROM evidence WHERE about = ? ORDER BY day, by, kind",
            offender,
        )
        return [MisbehaviourProof(*row) for row in rows]

    def list_all(self) -> list[MisbehaviourProof]:
        """Everything proved of anybody, by whom, the oldest first."""
        rows = self._db.read_cached(
            "SELECT about, kind, by, day FROM evidence ORDER BY about, day, by, kind"
        )
        return [MisbehaviourProof(*row) for row in rows]
