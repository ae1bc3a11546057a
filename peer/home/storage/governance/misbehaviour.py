"""Store proofs that one key signed conflicting pages or feed announcements."""

from __future__ import annotations

from typing import NamedTuple

from peer.home.storage.database import Store
from soma_protocol import DAY_MS


class MisbehaviourProof(NamedTuple):
    """A record that a peer provably signed conflicting statements.

    Attributes:
        offender: The peer's full address.
        kind: The type of misbehaviour, such as `equivocation` or `false-head` (a heartbeat that
            announces a feed page with a different hash than the stored page).
        key: The key that signed the statements.
        day: The home's age in days when the proof was found.
    """

    offender: str
    kind: str
    key: str
    day: int


class MisbehaviourStore(Store):
    """Proofs of misbehaviour, in the table `misbehaviour`. Writes require a transaction."""

    def add(self, offender: str, kind: str, key: str, data: bytes, now_ms: int) -> None:
        """Store a proof, unless one of the same kind exists for this peer and key.

        Args:
            offender: The peer's full address.
            kind: The type of misbehaviour.
            key: The key that signed the conflicting statements.
            data: The signed statements.
            now_ms: The wall-clock time.
        """
        self._db.write(
            "INSERT OR IGNORE INTO misbehaviour (offender, kind, key, data, stored_at, day)"
            " VALUES (?, ?, ?, ?, ?, coalesce((SELECT CAST(value AS INTEGER) / ? FROM key_value"
            " WHERE name = 'age_ms'), 0))",
            offender,
            kind,
            key,
            data,
            now_ms,
            DAY_MS,
        )

    def list_all(self) -> list[MisbehaviourProof]:
        """Return all proofs, sorted by offender and then by age."""
        rows = self._db.read_cached(
            "SELECT offender, kind, key, day FROM misbehaviour ORDER BY offender, day, key, kind"
        )
        return [MisbehaviourProof(*row) for row in rows]
