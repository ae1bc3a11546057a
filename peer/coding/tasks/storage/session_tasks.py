"""Store the tasks that sessions have submitted."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from peer.home.storage import Home
from peer.home.storage.database import Store

if TYPE_CHECKING:
    from peer.coding.tasks.storage.rows import Task
    from peer.home.local_peer import LocalPeer

# `FinishedTask.cause` for a row of the table `task`.
_CAUSE_SQL = (
    "task.id || ':' || task.attempt"
    # A handoff is shown when it is taken back, and not again when that cancels its question.
    " || CASE WHEN json_extract(task.origin, '$.is_handoff') THEN ''"
    " WHEN task.state IN ('review', 'needs_input') THEN ':' || task.state ELSE '' END"
)


class FinishedTask(NamedTuple):
    """The end of a task that a session has submitted, or its request for a decision.

    Attributes:
        id: The task's id.
        cause: Identifies this end as `ID:SUFFIX`, since a task can end several times.
        session_id: The session that is told about it.
        wake_depth: The wake depth of the turn in which the task was submitted.
    """

    id: str
    cause: str
    session_id: int
    wake_depth: int


class SessionTaskStore(Store):
    """The sessions that tasks belong to. Writes require a transaction."""

    def add_task(self, task_id: str, session_id: int, wake_depth: int) -> None:
        """Record that a session submitted a task in a turn with the given wake depth."""
        self._db.write(
            "INSERT OR REPLACE INTO agent_task VALUES (?, ?, ?, NULL)",
            task_id,
            session_id,
            wake_depth,
        )

    def list_finished_tasks(self) -> list[FinishedTask]:
        """Return the finished tasks that their sessions have not been shown, oldest first."""
        rows = self._db.read_cached(
            f"SELECT task.id, {_CAUSE_SQL}, agent_task.session_id, agent_task.wake_depth"
            " FROM agent_task CROSS JOIN task ON task.id = agent_task.task_id"
            # A session that was woken earlier would continue without the handoff's files.
            " WHERE iif(json_extract(task.origin, '$.is_handoff'),"
            " json_extract(task.origin, '$.taken_back') IS NOT NULL"
            " OR json_extract(task.code, '$.merged'),"
            " task.state IN ('done', 'failed', 'cancelled', 'review', 'needs_input'))"
            f" AND seen_cause IS NOT {_CAUSE_SQL} ORDER BY task.since_ms, task.row_id"
        )
        return [FinishedTask(*row) for row in rows]

    def assign_tasks(self, session_ids: Mapping[str, int]) -> None:
        """Choose the session that is told about the end of each task, given by its id."""
        self._db.write_many(
            "UPDATE agent_task SET session_id = ? WHERE task_id = ?",
            [(session_id, task_id) for task_id, session_id in session_ids.items()],
        )

    def mark_tasks_seen(self, causes: Mapping[str, str]) -> None:
        """Record that sessions were shown the end of tasks, given as the `cause` by task id."""
        self._db.write_many(
            "UPDATE agent_task SET seen_cause = ? WHERE task_id = ?",
            [(cause, task_id) for task_id, cause in causes.items()],
        )

    def get_submitter_id(self, task_id: str) -> int | None:
        """Return the session that is told about the end of a task, or None."""
        row = self._db.read_one("SELECT session_id FROM agent_task WHERE task_id = ?", task_id)
        return None if row is None else int(row[0])

    def list_submitter_ids(self) -> dict[str, int]:
        """Return the session of every task that one submitted, by task id, newest task first."""
        rows = self._db.read(
            "SELECT task.id, agent_task.session_id FROM agent_task"
            " CROSS JOIN task ON task.id = agent_task.task_id ORDER BY task.row_id DESC"
        )
        return {row[0]: row[1] for row in rows}

    def get_task_depth(self, task_id: str) -> int:
        """Return the wake depth of the turn in which a session submitted a task, or else 0."""
        row = self._db.read_one("SELECT wake_depth FROM agent_task WHERE task_id = ?", task_id)
        return 0 if row is None else int(row[0])

    def prune(self) -> tuple[list[str], list[int]]:
        """Delete the rows about deleted tasks, and return the remaining causes and sessions."""
        self._db.write("DELETE FROM agent_task WHERE task_id NOT IN (SELECT id FROM task)")
        causes = self._db.read(f"SELECT {_CAUSE_SQL} FROM task")
        sessions = self._db.read("SELECT DISTINCT session_id FROM agent_task")
        return [row[0] for row in causes], [row[0] for row in sessions]


def list_updates(home: Home, session_id: int | None = None) -> list[FinishedTask]:
    """Return the finished tasks that one session, or else any, has not been shown, oldest first."""
    tasks = home[SessionTaskStore].list_finished_tasks()
    return [task for task in tasks if session_id in (None, task.session_id)]


def record_submitted_task(peer: LocalPeer, task_id: str) -> None:
    """Have the calling session, if there is one, woken when a task ends."""
    session_id = peer.caller.session_id
    if not session_id:
        return
    from peer.coding.sessions.storage.agent_sessions import AgentSessionStore

    if (session := peer.home[AgentSessionStore].get(session_id)) is not None:
        with peer.home.db.atomic(durable=True):
            peer.home[SessionTaskStore].add_task(task_id, session_id, session.wake_depth)


def mark_tasks_seen(peer: LocalPeer, session_id: int, task_ids: Container[str]) -> None:
    """Record that a session was shown the end of tasks. Unfinished or foreign ones are ignored."""
    store = peer.home[SessionTaskStore]
    causes = {
        task.id: task.cause
        for task in store.list_finished_tasks()
        if task.session_id == session_id and task.id in task_ids
    }
    if causes:
        with peer.home.db.atomic():
            store.mark_tasks_seen(causes)


def mark_seen_by_caller(peer: LocalPeer, tasks: Iterable[Task]) -> None:
    """Record that the calling session, if there is one, needs no notice of the tasks that ended."""
    if peer.caller.session_id:
        mark_tasks_seen(peer, peer.caller.session_id, {task.id for task in tasks})
