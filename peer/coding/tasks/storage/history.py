"""Store the history of tasks: their attempts, their notes and the runs of their agents."""

from __future__ import annotations

from collections.abc import Iterable

from peer.coding.tasks.storage.events import EventStore
from peer.coding.tasks.storage.results import TaskResultStore
from peer.coding.tasks.storage.rows import (
    AgentRun,
    ResultMetadata,
    Task,
    TaskAttempt,
    TaskNote,
    encode_column,
)
from peer.coding.tasks.wire.tasks import Outcome
from peer.home.storage.usage import RUN_SUMS, RUN_TIME, RunUsage, UsageStore

_IS_CURRENT = "row_id = ? AND attempt = ? AND state = 'running'"
_SELECT_RUNS = (
    "SELECT row_id, task_row_id, attempt, engine, model, session_id, started_at, ended_at,"
    " tokens, micro_usd, charge, reason, state, coalesce(requested_model, model) FROM run"
)


class TaskHistory(UsageStore):
    """The tables that record what happened to tasks. Writes require a transaction."""

    def record_attempt(self, task: Task, attempt: TaskAttempt) -> None:
        """Add or replace an attempt at a task."""
        sql = "INSERT OR REPLACE INTO task_attempt VALUES (?, ?, ?, ?)"
        self._db.write(sql, task.row_id, *attempt)
        TaskResultStore(self._db).record(task, *attempt)

    def _begin_attempt(self, task: Task, worker: str, now_ms: int) -> None:
        """Record that a task's current attempt belongs to a worker, or with "" to this peer."""
        self.record_attempt(task, TaskAttempt(task.attempt, worker, None))
        if task.is_coordinated_here:
            text = f"was assigned attempt {task.attempt}"
            EventStore(self._db).append(task, "assigned", text, now_ms, worker)

    def submit_result(
        self, task_id: str, attempt: int, result: str | None, metadata: ResultMetadata
    ) -> bool:
        """Save an agent's result while its attempt is still running.

        Args:
            task_id: The task's id.
            attempt: The attempt that the agent belongs to.
            result: The result text, which replaces a question, or None to save only metadata.
            metadata: The result's metadata.

        Returns:
            False if that attempt has already ended.
        """
        sql = (
            "UPDATE task SET result = ?1, result_metadata = ?2, question = CASE WHEN ?1 IS"
            " NULL THEN question END WHERE id = ?3 AND attempt = ?4 AND state = 'running'"
        )
        return bool(self._db.write(sql, result, encode_column(metadata), task_id, attempt))

    def submit_question(self, task: Task, question: str) -> bool:
        """Save an agent's question, in place of any result, while its attempt is still running.

        Returns:
            False if that attempt has already ended.
        """
        sql = "UPDATE task SET question = ?, result = NULL, result_metadata = '{}'"
        return bool(
            self._db.write(f"{sql} WHERE {_IS_CURRENT}", question, task.row_id, task.attempt)
        )

    def set_outcome(self, task: Task, outcome: Outcome) -> None:
        """Decide a task's current attempt. Call it before `apply_event` to replace its default."""
        is_decided = self._db.write(
            "UPDATE task_attempt SET outcome = ?1 WHERE task_row_id = ?2 AND attempt = ?3"
            # The work of such an attempt could otherwise still count after a retry.
            " AND (outcome IS NULL"
            " OR (?1 = 'cancelled' AND outcome IN ('moved', 'lease_expired')))",
            outcome,
            task.row_id,
            task.attempt,
        )
        if is_decided or outcome == "rejected":  # Even a task that is done can be rejected.
            self.record_verdict(task, outcome)

    def clear_outcome(self, task: Task) -> None:
        """Make a task's current attempt undecided again."""
        sql = "UPDATE task_attempt SET outcome = NULL WHERE task_row_id = ? AND attempt = ?"
        self._db.write(sql, task.row_id, task.attempt)

    def record_verdict(self, task: Task, outcome: Outcome, *, is_verified: bool = False) -> None:
        """Add an outcome to the record of the worker of a task's current attempt."""
        for attempt in self.list_attempts(task):
            if attempt.attempt == task.attempt:
                TaskResultStore(self._db).record(
                    task, attempt.attempt, attempt.worker, outcome, is_verified=is_verified
                )

    def list_attempts(self, task: Task) -> list[TaskAttempt]:
        """Return the attempts at a task, oldest first."""
        sql = (
            "SELECT attempt, worker, outcome FROM task_attempt WHERE task_row_id = ?"
            " ORDER BY attempt"
        )
        return [TaskAttempt(*row) for row in self._db.read(sql, task.row_id)]

    def add_shown_insights(self, task: Task, prefixes: Iterable[str]) -> None:
        """Record that a task's agent has seen the insights with these id prefixes."""
        self._db.write_many(
            "INSERT OR IGNORE INTO task_insight VALUES (?, ?, NULL)",
            [(task.row_id, prefix) for prefix in prefixes],
        )

    def list_shown_insights(self, task: Task) -> list[str]:
        """Return the id prefixes of the insights that a task's agent has seen."""
        sql = "SELECT insight_id FROM task_insight WHERE task_row_id = ? ORDER BY insight_id"
        return [row[0] for row in self._db.read(sql, task.row_id)]

    def set_insight_verdict(self, task: Task, prefix: str, verdict: str) -> bool:
        """Store the agent's verdict on an insight, or return False if it has not seen that one."""
        sql = "UPDATE task_insight SET verdict = ? WHERE task_row_id = ? AND insight_id = ?"
        return bool(self._db.write(sql, verdict, task.row_id, prefix))

    def get_insight_verdicts(self, task: Task) -> dict[str, str]:
        """Return the verdicts of a task's agent, by the id prefix of the insight."""
        sql = (
            "SELECT insight_id, verdict FROM task_insight WHERE task_row_id = ?"
            " AND verdict IS NOT NULL"
        )
        return {row[0]: row[1] for row in self._db.read(sql, task.row_id)}

    def add_note(
        self, task: Task, sender: str, text: str, now_ms: int, question: str | None = None
    ) -> None:
        """Add a note for the agent that runs a task.

        Args:
            task: The task.
            sender: The note's author.
            text: The note.
            now_ms: The current time.
            question: The agent's question, if the note answers it.
        """
        self._db.write(
            "INSERT INTO task_note (task_row_id, sender, text, at, question)"
            " VALUES (?, ?, ?, ?, ?)",
            task.row_id,
            sender,
            text,
            now_ms,
            question,
        )
        # A trigger would write to `task` without invalidating the cached queries on that table.
        sql = "UPDATE task SET revision = revision + 1 WHERE row_id = ? AND coordinator = ''"
        self._db.write(sql, task.row_id)

    def list_notes(self, task: Task, *, undelivered: bool = False) -> list[TaskNote]:
        """Return a task's notes, oldest first, or with `undelivered` only those its agent lacks."""
        rows = self._db.read_cached(
            "SELECT row_id, sender, text, at, delivered, question FROM task_note"
            " WHERE task_row_id = ? AND delivered <= ? ORDER BY row_id",
            task.row_id,
            0 if undelivered else 1,
        )
        return [TaskNote(*row) for row in rows]

    def mark_notes_delivered(self, notes: Iterable[TaskNote]) -> None:
        """Record that the task's agent has received these notes."""
        self._db.write_many(
            "UPDATE task_note SET delivered = 1 WHERE row_id = ?",
            [(note.row_id,) for note in notes],
        )

    def delete_undelivered_notes(self, task: Task) -> None:
        """Delete the notes that a task's agent has not received."""
        self._db.write("DELETE FROM task_note WHERE task_row_id = ? AND delivered = 0", task.row_id)

    def end_run(self, run_id: int, reason: str, ended_at: int | None) -> None:
        """Record the end of a run, and have the submitter of its task told."""
        super().end_run(run_id, reason, ended_at)
        self.republish_usage(
            self._db.read_int("SELECT task_row_id FROM run WHERE row_id = ?", run_id)
        )

    def mark_pool_run(self, run_id: int) -> None:
        """Count a pool worker's run as local usage, which outlasts that worker's heartbeat."""
        self._change_runs("is_pool_run = 1 WHERE row_id = ?", run_id)

    def forget_sessions(self, task: Task) -> None:
        """Have a task's next agent start a new session."""
        self._db.write("UPDATE run SET session_id = NULL WHERE task_row_id = ?", task.row_id)

    def republish_usage(self, row_id: int) -> None:
        """Have the records sent again that show the usage of a task to its submitter."""
        self._db.write(
            "UPDATE task SET revision = revision + 1 WHERE submitter <> '' AND coordinator = ''"
            " AND row_id IN (WITH RECURSIVE chain (row_id, cause) AS (SELECT row_id, cause"
            " FROM task WHERE row_id = ? UNION SELECT task.row_id, task.cause FROM task"
            " JOIN chain ON task.id = chain.cause) SELECT row_id FROM chain)",
            row_id,
        )

    def list_runs(self, task: Task) -> list[AgentRun]:
        """Return the agent runs of a task, oldest first. Attempt 0 counts as the oldest."""
        sql = f"{_SELECT_RUNS} WHERE task_row_id = ? ORDER BY attempt > 0, row_id"
        rows = self._db.read(sql, task.row_id)
        return [AgentRun(*row) for row in rows]

    def sum_daily_cost(self, since_ms: int, until_ms: int, repository: str) -> int:
        """Return the micro-USD that a repository's daily budget paid in a period.

        A run counts in full if it started or ended in the period, on whichever peer it ran.
        """
        rows = self._db.read(
            "SELECT coalesce(sum(micro_usd + charge), 0) FROM run"
            " JOIN task ON task.row_id = run.task_row_id"
            f" WHERE {RUN_TIME} >= ?1 AND started_at <= ?2"
            " AND task.submitter = '' AND json_extract(origin, '$.forge.repository') = ?3"
            " AND json_extract(origin, '$.forge.daily_budget')",
            since_ms,
            until_ms,
            repository,
        )
        return int(rows[0][0])

    def sum_task_usage(self, task: Task) -> RunUsage:
        """Return the usage of a task and its subtasks."""
        return self._sum_tree_usage(task, "1", "1")

    def sum_local_usage(self, task: Task) -> RunUsage:
        """Return the same as `sum_task_usage`, without reviews and other peers' attempts at it."""
        is_no_review = "json_extract(origin, '$.review_of') IS NULL"
        return self._sum_tree_usage(
            task, is_no_review, "(task_row_id <> ?1 OR instr(engine, '@') = 0)"
        )

    def _sum_tree_usage(self, task: Task, subtasks: str, runs: str) -> RunUsage:
        rows = self._db.read_cached(
            "WITH RECURSIVE tree (row_id, id) AS (SELECT row_id, id FROM task WHERE row_id = ?1"
            " UNION SELECT task.row_id, task.id FROM task JOIN tree ON task.cause = tree.id"
            f" WHERE {subtasks}) SELECT {RUN_SUMS}"
            f" FROM run WHERE task_row_id IN (SELECT row_id FROM tree) AND {runs}",
            task.row_id,
        )
        return RunUsage(*rows[0])
