"""Store how often the agents of each member were shown each insight."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from peer.storage.database import Store
from soma_protocol import canonical

MAX_ROWS_PER_PEER = 2_000
_COLUMNS = "peer, insight, program, repository, reason, times, last_at, is_stale, is_private"
_INSERT = (
    f"INSERT INTO insight_use ({_COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
    " ON CONFLICT (peer, insight, program, repository, reason, is_private) DO UPDATE"
    " SET last_at = excluded.last_at, is_stale = excluded.is_stale,"
)
_IN_LIST = "IN (SELECT value FROM json_each(?))"


class UseRecord(NamedTuple):
    """The uses of one insight in one place and for one reason.

    Attributes:
        peer: The short name of the member whose agent was shown it.
        insight: The insight's id.
        program: The agent program, or "" if it is unknown.
        repository: The name of the agent's repository, or "".
        reason: The trigger: `start`, `prompt`, `path` or `error`.
        times: The number of uses.
        last_at: The time of the last use, in Unix milliseconds.
        is_stale: Whether it cited a removed path then.
        is_private: Whether these uses are kept from other members.
    """

    peer: str
    insight: str
    program: str
    repository: str
    reason: str
    times: int
    last_at: int
    is_stale: bool = False
    is_private: bool = False


class InsightUseStore(Store):
    """The table `insight_use`. Writes require a transaction."""

    def add(self, peer: str, uses: Iterable[UseRecord]) -> None:
        """Add new uses to a peer's totals."""
        self._write(peer, f"{_INSERT} times = times + excluded.times", uses)

    def put(self, peer: str, uses: Iterable[UseRecord]) -> None:
        """Store the totals that a peer reports, and keep those that it no longer mentions."""
        self._write(peer, f"{_INSERT} times = excluded.times WHERE times != excluded.times", uses)

    def _write(self, peer: str, sql: str, uses: Iterable[UseRecord]) -> None:
        for use in uses:
            self._db.write(sql, *use)
        self._db.write(
            "DELETE FROM insight_use WHERE rowid IN (SELECT rowid FROM insight_use WHERE peer = ?"
            " ORDER BY last_at DESC LIMIT -1 OFFSET ?)",
            peer,
            MAX_ROWS_PER_PEER,
        )

    def list_reportable(self, peer: str, since_ms: int) -> list[UseRecord]:
        """Return a peer's recent uses that are not private, newest first."""
        return self._select("peer = ? AND last_at >= ? AND NOT is_private", peer, since_ms)

    def list_for(self, ids: Collection[str], peers: Collection[str]) -> list[UseRecord]:
        """Return some peers' uses of some insights, newest first."""
        return self._select(f"peer {_IN_LIST} AND insight {_IN_LIST}", _encode(peers), _encode(ids))

    def list_used_row_ids(self, peers: Collection[str]) -> list[int]:
        """Return the row ids of the insights that some peers have used, the latest first."""
        rows = self._db.read(
            "SELECT row_id FROM insight_use JOIN node ON node.id = insight"
            f" WHERE peer {_IN_LIST} GROUP BY row_id ORDER BY max(last_at) DESC LIMIT ?",
            _encode(peers),
            MAX_ROWS_PER_PEER,
        )
        return [row_id for (row_id,) in rows]

    def _select(self, condition: str, *values: object) -> list[UseRecord]:
        sql = f"SELECT {_COLUMNS} FROM insight_use WHERE {condition} ORDER BY last_at DESC"
        return [UseRecord(*row) for row in self._db.read(sql, *values)]


def _encode(texts: Collection[str]) -> str:
    return canonical.encode(sorted(texts)).decode()
