"""Store the list of events of each task, which every machine shows alike (EVENTS-1).

Only the acting coordinator appends to a list, and the submitter does before a coordinator accepts
the task. Every other peer replaces its copy with the one in the latest record. Former workers get
the list too, so no text may quote a note, a result, a reason or the output of a check.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import get_args

from peer.coding.tasks.storage.rows import LOCAL_PEER, Task
from peer.coding.tasks.wire.task_messages import MAX_RECORD_EVENTS, EventRecord, IncidentKind
from peer.coding.tasks.wire.tasks import Event
from peer.home.storage.database import Store

_COLUMNS = ("seq", "term", "author", "at", "attempt", "kind", "machine", "text")
_MAX_FIRST_SEQ = 2**32  # A list that began at the limit of a counter could not be continued.
_RESULT = ("result", "delivered a result")
_REQUEUED = ("requeued", "queued it again")
# The kind and the text of the transitions that end an attempt. Their subject is the worker.
_WORKER_EVENTS: dict[Event, tuple[str, str]] = {
    "done": ("done", "finished it"),
    "enqueued": _RESULT,
    "needs review": _RESULT,
    "needs reviewer": _RESULT,
    "asked": ("question", "asked a question"),
    "failed": ("attempt_failed", "failed an attempt"),
}
# The same for the other transitions that are worth listing, whose subject is the coordinator.
_COORDINATOR_EVENTS: dict[Event, tuple[str, str]] = {
    "released": _REQUEUED,
    "answered": _REQUEUED,
    "retried": _REQUEUED,
    "rejected": ("rejected", "returned the rejected result for another attempt"),
    "failed": ("attempt_failed", "could not read the result"),
    "failed permanently": ("failed", "marked it as failed"),
    "enqueued": ("enqueued", "put the result into the merge queue"),
    "refused": ("check_failed", "found that the result fails its check"),
    "conflicted": ("conflict", "found that the result conflicts with other work"),
    "baseline failed": ("baseline_failed", "found that the initial check fails"),
    "needs reviewer": ("review", "held the result for its reviewer"),
    "needs review": ("review", "held the result for the user's review"),
    "landed": ("landed", "landed the result on its integration branch"),
    "done": ("done", "marked it as done"),
    "accepted": ("done", "marked the accepted result as done"),
    "cancelled": ("cancelled", "cancelled it"),
}


class EventStore(Store):
    """The table `task_event`. Writes require a transaction."""

    def append(
        self, task: Task, kind: str, text: str, at_ms: int, machine: str = LOCAL_PEER
    ) -> None:
        """Append an event. The caller must also raise the task's revision.

        Args:
            task: The task, with the term and the attempt of the event.
            kind: The kind of event.
            text: A clause that follows the machine's name.
            at_ms: The time of the event.
            machine: That machine's full address.
        """
        self._db.write(
            "INSERT INTO task_event VALUES (?1, (SELECT coalesce(max(seq), 0) + 1 FROM task_event"
            " WHERE task_row_id = ?1), ?, '', ?, ?, ?, ?, ?)",
            task.row_id,
            task.term,
            at_ms,
            task.attempt,
            kind,
            machine,
            text,
        )

    def append_transition(self, task: Task, event: Event, now_ms: int) -> None:
        """Append the event for a change of state. `task` is the snapshot from before it."""
        if task.state == "running" and event in _WORKER_EVENTS:
            self.append(task, *_WORKER_EVENTS[event], now_ms, task.assignee or LOCAL_PEER)
        elif event in _COORDINATOR_EVENTS:
            self.append(task, *_COORDINATOR_EVENTS[event], now_ms)

    def replace_all(self, task: Task, events: Sequence[EventRecord]) -> None:
        """Replace a task's events with those of a record, numbered on from the first."""
        self._db.write("DELETE FROM task_event WHERE task_row_id = ?", task.row_id)
        first_seq = min(max(events[0].seq, 1), _MAX_FIRST_SEQ) if events else 1
        rows = [
            (task.row_id, seq, *(getattr(event, name) for name in _COLUMNS[1:]))
            for seq, event in enumerate(events, first_seq)
        ]
        self._db.write_many("INSERT INTO task_event VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", rows)

    def list_latest(self, task: Task, local_address: str) -> tuple[EventRecord, ...]:
        """Return as many of a task's latest events as a record holds, oldest first."""
        rows = self._db.read(
            "SELECT seq, term, iif(author = '', ?1, author), at, attempt, kind,"
            " iif(machine = '', ?1, machine), text FROM task_event WHERE task_row_id = ?"
            " ORDER BY seq DESC LIMIT ?",
            local_address,
            task.row_id,
            MAX_RECORD_EVENTS,
        )
        return tuple(EventRecord(**dict(zip(_COLUMNS, row, strict=True))) for row in reversed(rows))

    def list_tasks_with_incidents(self, since_ms: int) -> list[int]:
        """Return the row ids of the tasks that have had an incident since a time, oldest first."""
        sql = "SELECT DISTINCT task_row_id FROM task_event WHERE at >= ? AND kind IN (:batch)"
        return sorted(
            row[0] for row in self._db.read_batched(sql, get_args(IncidentKind), since_ms)
        )
