"""Store the latest heartbeat of each neighbour."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.home.storage.database import ChangeStamp, Database, Store
from soma_protocol.records import NamedTuple


class Neighbour(NamedTuple):
    """Another member of the cluster, as of its latest heartbeat. Fields are column names.

    Attributes:
        name: Its short name.
        digest: The digest of the heartbeat file, to detect changes, or b"" to read it again.
        epoch: Its current epoch.
        seq: The heartbeat's sequence number.
        tick: Its tick counter.
        at: The heartbeat's timestamp in milliseconds, by the neighbour's clock.
        lifecycle: Its activity state, such as `idle` or `busy`.
        next_tick_ms: The interval until its next heartbeat, as announced.
        mean_interval_ms: The mean observed interval between its ticks.
        seen_boot_id: The local boot id when this heartbeat was first seen.
        seen_monotonic_ms: The local monotonic time then, in milliseconds.
        seen_wall_ms: The local wall-clock time then, in milliseconds.
        has_mail: 1 if its outbox has messages for the local peer.
        state: Its liveness, such as `alive`, `suspect` or `dead`.
        work: Its advertised task capacity as JSON, or "".
        delay_ms: The estimated age of the heartbeat when it was first seen, or None if unknown.
        clock_offset_ms: The estimated lead of its clock over the local one.
        missing_key_id: None if the heartbeat's private fields were read. Otherwise the id of their
            key, or b"" if it omitted them.
        agent: If it is an agent, its `AgentStatus` as JSON, and otherwise "".
    """

    name: str
    digest: bytes
    epoch: str
    seq: int
    tick: int
    at: int
    lifecycle: str
    next_tick_ms: int
    mean_interval_ms: int
    seen_boot_id: str
    seen_monotonic_ms: int
    seen_wall_ms: int
    has_mail: int
    state: str
    work: str = ""
    delay_ms: int | None = 0
    clock_offset_ms: int = 0
    missing_key_id: bytes | None = None
    agent: str = ""

    @property
    def is_work_unknown(self) -> bool:
        """Whether the heartbeat's private fields are unreadable, so `work` is an earlier one's."""
        return self.missing_key_id is not None


# Unlike REPLACE, which deletes and reinserts, an upsert updates the row in place.
_UPSERT_NEIGHBOUR = (
    f"INSERT INTO neighbour VALUES ({', '.join('?' * len(Neighbour._fields))}) ON CONFLICT (name)"
    f" DO UPDATE SET {', '.join(f'{name} = excluded.{name}' for name in Neighbour._fields[1:])}"
)


class NeighbourStore(Store):
    """Neighbours and their liveness, in the table `neighbour`.

    Writes require a transaction.
    """

    def __init__(self, db: Database) -> None:
        super().__init__(db)
        self._stamp: ChangeStamp | None = None
        self._rows: dict[str, Neighbour] = {}

    def all(self) -> dict[str, Neighbour]:
        """Return all neighbours that ever sent a heartbeat, by name. Do not modify the result."""
        stamp = self._db.get_change_stamp("neighbour")
        if self._stamp != stamp:
            rows = self._db.read("SELECT * FROM neighbour")
            self._stamp = stamp
            self._rows = {row[0]: Neighbour(*row) for row in rows}
        return self._rows

    def is_silent(self, name: str) -> bool:
        """Return whether the member with a short name has stopped writing its heartbeat."""
        neighbour = self.all().get(name)
        return neighbour is not None and neighbour.state in ("suspect", "dead")

    def put(self, neighbours: Sequence[Neighbour]) -> None:
        """Insert or update neighbours after reading new heartbeats."""
        rows = self.all()
        # Plain tuples bind faster than named ones.
        self._db.write_many(_UPSERT_NEIGHBOUR, [tuple(row) for row in neighbours])
        self._update_cache(rows, neighbours)

    def set_states(self, states: Sequence[tuple[str, str]]) -> None:
        """Update the liveness of neighbours from (state, name) pairs."""
        rows = self.all()
        self._db.write_many("UPDATE neighbour SET state = ? WHERE name = ?", states)
        self._update_cache(rows, [rows[name]._replace(state=state) for state, name in states])

    def _update_cache(self, rows: dict[str, Neighbour], changed: Iterable[Neighbour]) -> None:
        """Apply a write to the cached rows, so that they need not be read again."""
        self._rows = rows | {row.name: row for row in changed}
        self._stamp = self._db.get_change_stamp("neighbour")
