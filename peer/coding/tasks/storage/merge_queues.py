"""Store the merge queues that this peer coordinates, and its replicas of other peers' queues."""

from __future__ import annotations

from typing import NamedTuple

from peer.coding.tasks.wire.task_records import MergeQueueState
from peer.home.storage.database import Store
from soma_protocol import canonical, wire
from soma_protocol.errors import NotFoundError
from soma_protocol.records import replace

# These conditions on tasks must match the index `task_queue`.
IN_QUEUE = "json_extract(code, '$.queue') = ?"
ARCHIVED = (
    "(state = 'done' AND pending_commands = '[]' AND json_extract(code, '$.merged') IS 1"
    " AND coalesce(json_extract(code, '$.first_revision'), 0) = 0)"
)
_SELECT_QUEUES = "SELECT submitter, coordinator, path, state FROM merge_queue"


class MergeQueue(NamedTuple):
    """A snapshot of a merge queue.

    Attributes:
        submitter: The full address of the repository's owner, or "" for the local peer.
        coordinator: The full address of the peer that runs the queue, or "" for the local peer.
        path: The user's repository, or "" if another peer is the submitter.
        state: The part that is replicated.
    """

    submitter: str
    coordinator: str
    path: str
    state: MergeQueueState

    @property
    def id(self) -> str:
        """The queue's id, which is the same on every peer."""
        return self.state.id


class MergeQueueStore(Store):
    """The table `merge_queue`. Writes require a transaction."""

    def find(self, queue_id: str | None) -> MergeQueue | None:
        """Return the queue with this id, or None."""
        row = self._db.read_one(f"{_SELECT_QUEUES} WHERE id = ?", queue_id)
        return None if row is None else _load_queue(*row)

    def get(self, queue_id: str | None) -> MergeQueue:
        """Return the queue with this id, or raise NotFoundError."""
        queue = self.find(queue_id)
        if queue is None:
            raise NotFoundError("this peer no longer has the task's merge queue; submit it again")
        return queue

    def list_all(self) -> list[MergeQueue]:
        """Return all queues, ordered by id."""
        return [_load_queue(*row) for row in self._db.read_cached(f"{_SELECT_QUEUES} ORDER BY id")]

    def list_archived_ids(self, queue_id: str) -> list[str]:
        """Return the sorted ids of the tasks that `TaskStore.list_by_queue` leaves out."""
        sql = f"SELECT id FROM task WHERE {IN_QUEUE} AND {ARCHIVED} = 1 ORDER BY id"
        return [row[0] for row in self._db.read(sql, queue_id)]

    def put(self, queue: MergeQueue) -> None:
        """Add or replace a queue."""
        previous = self.find(queue.id)
        if queue.path and previous is not None and previous.state.tip != queue.state.tip:
            self.mark_changed(queue.id)
        self._db.write(
            "INSERT INTO merge_queue VALUES (?1, ?2, ?3, ?4, ?5, NULL) ON CONFLICT (id) DO UPDATE"
            " SET submitter = ?2, coordinator = ?3, path = ?4, state = ?5",
            queue.id,
            queue.submitter,
            queue.coordinator,
            queue.path,
            canonical.encode(wire.dump(queue.state)).decode(),
        )

    def mark_changed(self, queue_id: str) -> None:
        """Have a worker bring a queue's branch in the user's repository up to date."""
        self._db.write(
            "INSERT INTO merge_queue_change (queue) VALUES (?)"
            " ON CONFLICT (queue) DO UPDATE SET change_count = change_count + 1",
            queue_id,
        )

    def list_changed(self) -> dict[str, int]:
        """Return the queues whose tip has moved or whose tasks were merged since `clear_changes`.

        Returns:
            The number of changes, by queue id.
        """
        # The query cache does not notice the writes of a trigger.
        return dict(self._db.read("SELECT queue, change_count FROM merge_queue_change"))

    def clear_changes(self, queue_id: str, changes: int) -> None:
        """Record that a number of changes has been handled, unless there are more by now."""
        sql = "DELETE FROM merge_queue_change WHERE queue = ? AND change_count = ?"
        self._db.write(sql, queue_id, changes)

    def set_submitted_state(self, state: MergeQueueState) -> None:
        """Record the user's latest commit and settings for all the user's queues of a branch.

        Tasks move between those queues, and must never continue from an earlier commit.
        """
        for queue in self.list_all():
            branch = (queue.state.repository, queue.state.target, queue.state.partition)
            if not queue.submitter and branch == (state.repository, state.target, state.partition):
                encoded = canonical.encode(wire.dump(replace(state, id=queue.id))).decode()
                self._db.write(
                    "UPDATE merge_queue SET submitted_state = ? WHERE id = ?", encoded, queue.id
                )

    def set_received_state(self, state: MergeQueueState) -> None:
        """Record another user's latest commit and settings, from which a takeover starts."""
        sql = "UPDATE merge_queue SET submitted_state = ? WHERE id = ? AND submitter <> ''"
        self._db.write(sql, canonical.encode(wire.dump(state)).decode(), state.id)

    def list_unsettled(self) -> list[MergeQueue]:
        """Return the queues coordinated here whose baseline is pending."""
        rows = self._db.read_cached(
            "SELECT id FROM merge_queue WHERE coordinator = ''"
            " AND json_extract(state, '$.baseline') = 'pending'"
        )
        return [queue for row in rows if (queue := self.find(row[0]))]

    def find_submitted_state(self, queue_id: str | None) -> MergeQueueState | None:
        """Return the state submitted last, or else the current one; None for an unknown queue."""
        sql = "SELECT coalesce(submitted_state, state) FROM merge_queue WHERE id = ?"
        row = self._db.read_one(sql, queue_id)
        return None if row is None else _load_queue("", "", "", row[0]).state

    def delete(self, queue_id: str) -> None:
        """Delete a queue that no task refers to."""
        self._db.write("DELETE FROM merge_queue WHERE id = ?", queue_id)


def _load_queue(submitter: str, coordinator: str, path: str, state_json: str) -> MergeQueue:
    state = wire.trusted(MergeQueueState, canonical.decode(state_json.encode()))
    return MergeQueue(submitter, coordinator, path, state)
