"""Store what is needed to replicate tasks: subscribers, and the terms of a handover."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.wire.tasks import State
from peer.home.storage.database import Store

NEVER_SENT = -1


class Unsent(NamedTuple):
    """A task, by row id, whose current record a peer has not been sent."""

    row_id: int
    address: str


class TaskSyncStore(Store):
    """The table `task_subscriber`, and related columns of `task`. Writes require a transaction.

    A subscriber is a peer that has had a role in a task. On the coordinator, each gets the task's
    records. On the submitter, a coordinator with `NEVER_SENT` has yet to be sent the submission.
    """

    def subscribe(self, row_id: int, address: str, sent_revision: int = NEVER_SENT) -> None:
        """Add a subscriber or record the revision that it was sent; by default, send it again."""
        sql = "INSERT OR REPLACE INTO task_subscriber VALUES (?, ?, ?, 0)"
        self._db.write(sql, row_id, address, sent_revision)

    def list_subscribers(self, row_id: int) -> list[str]:
        """Return the addresses of a task's subscribers."""
        sql = "SELECT address FROM task_subscriber WHERE task_row_id = ? AND NOT is_standby"
        sql += " ORDER BY address"
        return [row[0] for row in self._db.read_cached(sql, row_id)]

    def list_unsent_records(self) -> list[Unsent]:
        """Return the subscribers that lack the record of a task that this peer coordinates."""
        return self._list_unsent("coordinator = '' AND sent_revision < revision")

    def list_unsent_submissions(self) -> list[Unsent]:
        """Return the tasks that have not been sent to their coordinator."""
        return self._list_unsent(
            f"submitter = '' AND state = 'submitted' AND address = coordinator"
            f" AND sent_revision = {NEVER_SENT}"
        )

    def set_standbys(self, row_id: int, addresses: Sequence[str]) -> None:
        """Replace a task's standbys, and have each of them sent the task's present state."""
        self._db.write("DELETE FROM task_subscriber WHERE task_row_id = ? AND is_standby", row_id)
        for address in addresses:
            self.record_standby_update(row_id, address, NEVER_SENT)

    def resend_copies(self, task: Task) -> None:
        """Have all ranks of one of the user's tasks sent its submission again, after a change."""
        ranks = task.succession.ranks if task.succession else ()
        self.set_standbys(task.row_id, [rank.address for rank in ranks])

    def record_standby_update(self, row_id: int, address: str, sent_revision: int) -> None:
        """Record the revision that a standby was sent."""
        sql = "INSERT OR REPLACE INTO task_subscriber VALUES (?, ?, ?, 1)"
        self._db.write(sql, row_id, address, sent_revision)

    def list_latest_standbys(self) -> list[str]:
        """Return the standbys of the newest task that has any."""
        rows = self._db.read(
            "SELECT address FROM task_subscriber WHERE is_standby AND task_row_id ="
            " (SELECT max(task_row_id) FROM task_subscriber WHERE is_standby)"
        )
        return [row[0] for row in rows]

    def list_outdated_standbys(self) -> list[Unsent]:
        """Return the standbys that lack a checkpoint, or a submission of the local peer."""
        return self._list_unsent(
            "iif(submitter = '', sent_revision < 0, coordinator = '' AND sent_revision < revision)",
            is_standby=True,
        )

    def _list_unsent(self, condition: str, *, is_standby: bool = False) -> list[Unsent]:
        rows = self._db.read_cached(
            "SELECT row_id, address FROM task_subscriber CROSS"
            " JOIN task ON row_id = task_subscriber.task_row_id"
            f" WHERE is_standby = {is_standby:d} AND {condition} ORDER BY row_id, address"
        )
        return [Unsent(*row) for row in rows]

    def raise_revision(self, row_id: int) -> None:
        """Have a task's record sent again after a change that no trigger sees, such as its cost."""
        self._db.write("UPDATE task SET revision = revision + 1 WHERE row_id = ?", row_id)

    def get_resume_state(self, row_id: int) -> State:
        """Return the state in which the coordinator of a `submitted` task should continue."""
        state: State = self._db.read("SELECT resume_state FROM task WHERE row_id = ?", row_id)[0][0]
        return state

    def get_context(self, row_id: int) -> dict[str, str]:
        """Return the texts that a coordinator sent for the agent of an attempt, by file name."""
        rows = self._db.read("SELECT context_files FROM task WHERE row_id = ?", row_id)
        return dict(json.loads(rows[0][0]))
