"""Store the history of tasks: their attempts, their notes and the agent sessions that ran them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from peer.storage.database import Database
from peer.storage.statistics import LEASE_EXPIRED
from peer.storage.tasks.results import TaskResultStore
from peer.storage.tasks.rows import MAX_USAGE, AgentRun, Task, TaskAttempt, TaskNote
from soma_protocol.tasks import Lifecycle, Outcome

_SELECT_SESSIONS = (
    "SELECT n, task, attempt, engine, model, handle, began, ended, tokens, micros, why, state,"
    " coalesce(requested_model, model) FROM session"
)


class TaskHistory:
    """The tables that record what happened to tasks. Writes require a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def record_attempt(self, task: Task, attempt: TaskAttempt) -> None:
        """Add or replace an attempt at a task."""
        sql = "INSERT OR REPLACE INTO task_attempt VALUES (?, ?, ?, ?)"
        self._db.write(sql, task.row_id, *attempt)
        TaskResultStore(self._db).record(task, *attempt)

    def set_outcome(self, task: Task, outcome: Outcome) -> None:
        """Decide a task's current attempt. Call it before `apply_event` to replace its default."""
        is_decided = self._db.write(
            "UPDATE task_attempt SET outcome = ? WHERE task = ? AND attempt = ?"
            " AND outcome IS NULL",
            outcome,
            task.row_id,
            task.attempt,
        )
        if is_decided or outcome == "returned":  # Even a task that is done can be returned.
            self.record_verdict(task, outcome)

    def record_verdict(self, task: Task, outcome: Outcome) -> None:
        """Add an outcome to the record of the worker of a task's current attempt."""
        for attempt in self.list_attempts(task):
            if attempt.attempt == task.attempt:
                TaskResultStore(self._db).record(task, attempt.attempt, attempt.worker, outcome)

    def list_attempts(self, task: Task) -> list[TaskAttempt]:
        """Return the attempts at a task, oldest first."""
        sql = "SELECT attempt, worker, outcome FROM task_attempt WHERE task = ? ORDER BY attempt"
        return [TaskAttempt(*row) for row in self._db.read(sql, task.row_id)]

    def set_choice(self, task: Task, attempt: int, reason: str) -> None:
        """Record why the worker of an attempt was chosen."""
        sql = "INSERT OR REPLACE INTO task_choice VALUES (?, ?, ?)"
        self._db.write(sql, task.row_id, attempt, reason)

    def get_choices(self, task: Task) -> dict[int, str]:
        """Return the reasons for the choice of a task's workers, by attempt."""
        sql = "SELECT attempt, reason FROM task_choice WHERE task = ? AND reason <> ''"
        return {row[0]: row[1] for row in self._db.read(sql, task.row_id)}

    def add_shown_insights(self, task: Task, prefixes: Iterable[str]) -> None:
        """Record that a task's agent has seen the insights with these id prefixes."""
        self._db.write_many(
            "INSERT OR IGNORE INTO task_insight VALUES (?, ?, NULL)",
            [(task.row_id, prefix) for prefix in prefixes],
        )

    def list_shown_insights(self, task: Task) -> list[str]:
        """Return the id prefixes of the insights that a task's agent has seen."""
        sql = "SELECT insight FROM task_insight WHERE task = ? ORDER BY insight"
        return [row[0] for row in self._db.read(sql, task.row_id)]

    def set_insight_verdict(self, task: Task, prefix: str, verdict: str) -> bool:
        """Store the agent's verdict on an insight, or return False if it has not seen that one."""
        sql = "UPDATE task_insight SET verdict = ? WHERE task = ? AND insight = ?"
        return bool(self._db.write(sql, verdict, task.row_id, prefix))

    def get_insight_verdicts(self, task: Task) -> dict[str, str]:
        """Return the verdicts of a task's agent, by the id prefix of the insight."""
        sql = "SELECT insight, verdict FROM task_insight WHERE task = ? AND verdict IS NOT NULL"
        return {row[0]: row[1] for row in self._db.read(sql, task.row_id)}

    def add_note(self, task: Task, sender: str, text: str, now_ms: int) -> None:
        """Add a note for the agent that runs a task.

        Args:
            task: The task.
            sender: The note's author.
            text: The note.
            now_ms: The current time.
        """
        self._db.write(
            "INSERT INTO task_note (task, sender, text, at) VALUES (?, ?, ?, ?)",
            task.row_id,
            sender,
            text,
            now_ms,
        )
        # A trigger would write to `task` without invalidating the cached queries on that table.
        sql = "UPDATE task SET rev = rev + 1 WHERE n = ? AND coordinator = ''"
        self._db.write(sql, task.row_id)

    def list_notes(self, task: Task, *, undelivered: bool = False) -> list[TaskNote]:
        """Return a task's notes, oldest first, or with `undelivered` only those its agent lacks."""
        rows = self._db.read_cached(
            "SELECT n, sender, text, at, told FROM task_note WHERE task = ? AND told <= ?"
            " ORDER BY n",
            task.row_id,
            0 if undelivered else 1,
        )
        return [TaskNote(*row) for row in rows]

    def mark_notes_delivered(self, notes: Iterable[TaskNote]) -> None:
        """Record that the task's agent has received these notes."""
        self._db.write_many(
            "UPDATE task_note SET told = 1 WHERE n = ?", [(note.row_id,) for note in notes]
        )

    def delete_undelivered_notes(self, task: Task) -> None:
        """Delete the notes that a task's agent has not received."""
        self._db.write("DELETE FROM task_note WHERE task = ? AND told = 0", task.row_id)

    def update_session(
        self, session_id: int, handle: str | None, tokens: int, micro_usd: int
    ) -> None:
        """Update a session's handle and its cumulative usage.

        Args:
            session_id: The session's row id.
            handle: The engine's session id, or None to keep the stored one.
            tokens: The total number of tokens used.
            micro_usd: The total cost, in millionths of a US dollar.
        """
        self._db.write(
            "UPDATE session SET handle = coalesce(?, handle), tokens = ?, micros = ? WHERE n = ?",
            handle,
            min(tokens, MAX_USAGE),
            min(micro_usd, MAX_USAGE),
            session_id,
        )

    def mark_session_free(self, session_id: int) -> None:
        """Record that a session's cost of zero was reported, and is not merely unknown."""
        self._db.write("UPDATE session SET free = 1 WHERE n = ?", session_id)

    def set_session_model(self, session_id: int, model: str) -> None:
        """Record the model that a session's engine, or its remote worker, has reported."""
        sql = "UPDATE session SET requested_model = coalesce(requested_model, model), model = ?"
        self._db.write(f"{sql} WHERE n = ?", model, session_id)

    def set_session_state(self, session_id: int, state: Lifecycle | Literal["held"]) -> None:
        """Record an agent session's latest lifecycle state."""
        self._db.write("UPDATE session SET state = ? WHERE n = ?", state, session_id)

    def end_session(self, session_id: int, reason: str, ended_ms: int | None) -> None:
        """Record the end of an agent session.

        Args:
            session_id: The session's row id.
            reason: The reason for a failure, or "" if it ended normally.
            ended_ms: The end time, or None if it was interrupted and can be resumed.
        """
        self._db.write(
            "UPDATE session SET ended = ?, why = ? WHERE n = ?", ended_ms, reason, session_id
        )
        for row in self._db.read("SELECT task FROM session WHERE n = ?", session_id):
            self.republish_usage(row[0])

    def republish_usage(self, row_id: int) -> None:
        """Have the records sent again that show the usage of a task to its submitter."""
        self._db.write(
            "UPDATE task SET rev = rev + 1 WHERE submitter <> '' AND coordinator = '' AND n IN"
            " (WITH RECURSIVE chain (n, cause) AS (SELECT n, cause FROM task WHERE n = ? UNION"
            " SELECT task.n, task.cause FROM task JOIN chain ON task.id = chain.cause)"
            " SELECT n FROM chain)",
            row_id,
        )

    def mark_lease_expired(self, task: Task) -> None:
        """Record that a task's latest session ended because its worker did not renew in time."""
        session_id = self.list_sessions(task)[-1].row_id
        self._db.write("UPDATE session SET state = ? WHERE n = ?", LEASE_EXPIRED, session_id)

    def list_sessions(self, task: Task) -> list[AgentRun]:
        """Return the agent sessions of a task, oldest first. Attempt 0 counts as the oldest."""
        sql = f"{_SELECT_SESSIONS} WHERE task = ? ORDER BY attempt > 0, n"
        rows = self._db.read(sql, task.row_id)
        return [AgentRun(*row) for row in rows]

    def sum_usage(self, since_ms: int, *, include_received: bool = True) -> tuple[int, int]:
        """Return the tokens and micro-USD used by the sessions that started since a time.

        Like the other totals, it leaves out the attempts that this peer only coordinated.

        Args:
            since_ms: The earliest start time.
            include_received: Whether to include the tasks run for other peers.
        """
        rows = self._db.read_cached(
            "SELECT coalesce(sum(tokens), 0), coalesce(sum(micros), 0) FROM session"
            " WHERE began >= ? AND own"
            " AND (? OR task NOT IN (SELECT n FROM task WHERE submitter <> ''))",
            since_ms,
            include_received,
        )
        return rows[0][0], rows[0][1]

    def sum_autonomous_cost(self, since_ms: int, until_ms: int) -> dict[int, int]:
        """Return the micro-USD of the local peer's autonomous tasks in a period, by row id.

        A session counts in full if it started or ended in the period, on whichever peer it ran.
        """
        rows = self._db.read(
            "SELECT task.n, sum(micros) FROM session JOIN task ON task.n = session.task"
            " WHERE (began >= ?1 OR ended >= ?1) AND began <= ?2 AND submitter = ''"
            " AND json_extract(origin, '$.autonomous') GROUP BY task.n",
            since_ms,
            until_ms,
        )
        return {row[0]: row[1] for row in rows}

    def sum_task_usage(self, task: Task) -> tuple[int, int]:
        """Return the tokens and micro-USD used by a task and its subtasks."""
        return self._sum_tree_usage(task, "1", "1")

    def sum_local_usage(self, task: Task) -> tuple[int, int]:
        """Return the same as `sum_task_usage`, without reviews and other peers' attempts at it."""
        is_no_review = "json_extract(origin, '$.review_of') IS NULL"
        return self._sum_tree_usage(task, is_no_review, "(task <> ?1 OR instr(engine, '@') = 0)")

    def _sum_tree_usage(self, task: Task, subtasks: str, sessions: str) -> tuple[int, int]:
        rows = self._db.read_cached(
            "WITH RECURSIVE tree (n, id) AS (SELECT n, id FROM task WHERE n = ?1"
            " UNION SELECT task.n, task.id FROM task JOIN tree ON task.cause = tree.id"
            f" WHERE {subtasks})"
            " SELECT coalesce(sum(tokens), 0), coalesce(sum(micros), 0) FROM session"
            f" WHERE task IN (SELECT n FROM tree) AND {sessions}",
            task.row_id,
        )
        return rows[0][0], rows[0][1]
