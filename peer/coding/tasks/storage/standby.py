"""Store the tasks that this peer would coordinate if their coordinator failed.

They are kept apart from the table `task`, whose row may hold a local attempt at the same task.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.coding.tasks.wire.succession import Succession
from peer.home.storage.database import Store
from soma_protocol import canonical, wire


class StandbyEntry(NamedTuple):
    """A task whose succession includes the local peer. Fields are column names.

    Attributes:
        term: The latest term that is known to have begun.
        submission: The ID of the submitter's latest message, or "" if none has arrived.
        checkpoint: The same for the messages of coordinators.
        own_record: The record with which the local peer stepped down, until a checkpoint follows.
        roots: The user's commits that came with the submissions, separated by spaces.
        is_active: Whether the task needs its coordinator now, and that is another peer.
        day: The home's age at the last change, in days.
    """

    submitter: str
    task_id: str
    succession: Succession
    term: int
    submission: str = ""
    checkpoint: str = ""
    queue_id: str = ""
    roots: str = ""
    is_active: bool = False
    day: int = 0
    own_record: bytes = b""


class StandbyStore(Store):
    """The table `task_standby`. Writes require a transaction."""

    def find(self, submitter: str, task_id: str) -> StandbyEntry | None:
        """Return a task's entry, or None."""
        return next(iter(self._select("submitter = ? AND task_id = ?", submitter, task_id)), None)

    def list_all(self) -> list[StandbyEntry]:
        """Return all entries, oldest first."""
        return self._select("1")

    def list_active(self) -> list[StandbyEntry]:
        """Return the entries whose tasks need a coordinator now."""
        return self._select("is_active")

    def count(self, submitter: str) -> int:
        """Count the entries of one submitter."""
        sql = "SELECT count(*) FROM task_standby WHERE submitter = ?"
        return int(self._db.read(sql, submitter)[0][0])

    def _select(self, condition: str, *values: str) -> list[StandbyEntry]:
        sql = f"SELECT * FROM task_standby WHERE {condition} ORDER BY rowid"
        return [
            StandbyEntry(
                submitter, task_id, wire.trusted(Succession, canonical.decode(data)), *rest
            )
            for submitter, task_id, data, *rest in self._db.read_cached(sql, *values)
        ]

    def put(self, entry: StandbyEntry) -> None:
        """Add or update an entry."""
        changes = ", ".join(f"{name} = excluded.{name}" for name in StandbyEntry._fields[2:])
        self._db.write(
            "INSERT INTO task_standby VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
            f" ON CONFLICT DO UPDATE SET {changes}",
            *entry[:2],
            canonical.encode(wire.dump(entry.succession)),
            *entry[3:],
        )

    def delete(self, entry: StandbyEntry) -> None:
        """Delete an entry."""
        self._db.write("DELETE FROM task_standby WHERE submitter = ? AND task_id = ?", *entry[:2])

    def is_item_needed(self, item_id: str) -> bool:
        """Return whether an entry or a pending transfer needs a message's attachments."""
        sql = (
            "SELECT 1 FROM task_standby WHERE ?1 IN (submission, checkpoint)"
            " UNION ALL SELECT 1 FROM transfer_pending WHERE item = ?1"
        )
        return self._db.read_one(sql, item_id) is not None
