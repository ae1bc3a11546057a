"""Store which workers' results were accepted or rejected, beyond the life of their tasks.

A result is accepted when its task is done, and rejected when a check, a reviewer or the submitter
sends it back, or when its agent gives up. Outages, rate limits and merge conflicts leave no row.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from peer.coding.tasks.wire.tasks import BUILTIN_METHODS, Outcome
from peer.home.storage.database import Store
from peer.home.storage.key_value import KeyValueStore
from peer.knowledge.hooks import MAX_DESCRIPTION_CHARS, WorkResult

if TYPE_CHECKING:
    from peer.coding.tasks.storage.rows import Task

MAX_RESULTS_PER_WORKER = 200
MAX_AGE_DAYS = 365
ACCEPTED_OUTCOMES: Final = ("done", "landed")
REJECTED_OUTCOMES: Final = ("check_failed", "rejected", "gave_up")


class TaskResultStore(Store):
    """The table `task_result`. Writes require a transaction."""

    def record(
        self,
        task: Task,
        attempt: int,
        worker: str,
        outcome: Outcome | None,
        *,
        is_verified: bool = False,
    ) -> None:
        """Store the outcome of an attempt if it says something about the worker (REP-10).

        A rejection replaces an acceptance of the same attempt, but not the other way round.

        Args:
            task: The task.
            attempt: The attempt's number.
            worker: The worker's full address, or "" for the local peer.
            outcome: The reason why the attempt ended, or None if it has not.
            is_verified: Whether the result is checked or merged. Otherwise, a task with a
                repository or a check earns no credit.
        """
        if outcome not in (*ACCEPTED_OUTCOMES, *REJECTED_OUTCOMES) or not _is_evidence(task):
            return
        options = task.options
        if outcome in ACCEPTED_OUTCOMES and (task.code.queue or options.check) and not is_verified:
            return
        is_judged = options.check or options.review_event or outcome != "done"
        if task.method in BUILTIN_METHODS and not is_judged:
            return
        from soma_protocol.knowledge import extract_keywords

        today = KeyValueStore(self._db).age_days
        self._db.write(
            "INSERT INTO task_result (task_id, attempt, worker, outcome, labels, keywords, day,"
            " key) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, (SELECT key FROM incoming_stream"
            " WHERE author = ?3 ORDER BY row_id DESC LIMIT 1))"
            " ON CONFLICT (task_id, attempt, worker) DO UPDATE SET outcome = excluded.outcome"
            f" WHERE outcome IN {ACCEPTED_OUTCOMES}",
            task.id,
            attempt,
            worker,
            outcome,
            "\n".join(options.labels),
            "\n".join(sorted(extract_keywords(task.text[:MAX_DESCRIPTION_CHARS]))),
            today,
        )
        self._db.write(
            "DELETE FROM task_result WHERE day < ? OR row_id IN (SELECT row_id FROM task_result"
            " WHERE worker = ? ORDER BY row_id DESC LIMIT -1 OFFSET ?)",
            today - MAX_AGE_DAYS,
            worker,
            MAX_RESULTS_PER_WORKER,
        )

    def list_all(self) -> list[WorkResult]:
        """Return all results, oldest first."""
        rows = self._db.read_cached(
            "SELECT task_id, worker, key, outcome, labels, keywords, day FROM task_result"
            " ORDER BY row_id"
        )
        return [
            WorkResult(
                task_id,
                worker,
                key,
                outcome in ACCEPTED_OUTCOMES,
                frozenset(labels.splitlines()),
                frozenset(words.splitlines()),
                day,
            )
            for task_id, worker, key, outcome, labels, words, day in rows
        ]


def _is_evidence(task: Task) -> bool:
    """Return whether the local peer submitted or coordinates a task, and it is ordinary work."""
    if task.is_foreign and task.is_replica:
        return False
    return not task.is_auxiliary
