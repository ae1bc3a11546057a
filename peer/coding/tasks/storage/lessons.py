"""Store the lessons of local attempts until their results are accepted or rejected."""

from __future__ import annotations

from typing import NamedTuple

from peer.home.storage.database import Store

# A worker shows a plain task as done before its coordinator has confirmed that, so the attempt's
# outcome decides. `revision` is negative while a replica waits for a new coordinator.
_IS_ACCEPTED = (
    "task.state = 'done' AND task.attempt = lesson.attempt AND EXISTS (SELECT 1 FROM task_attempt"
    " WHERE task_attempt.task_row_id = task.row_id AND task_attempt.attempt = task.attempt"
    " AND task_attempt.worker = lesson.worker AND outcome IN ('done', 'landed'))"
)
# A landed result passes through `merging` and `needs_input` when its branch is rebuilt.
_IS_TAKEN_BACK = (
    "task.revision >= 0 AND (task.attempt > lesson.attempt"
    " OR task.state NOT IN ('done', 'merging', 'needs_input'))"
)
_SELECT = (
    "SELECT lesson.task_row_id, lesson.attempt, lesson.text, lesson.insight_id, lesson.worker"
    " FROM lesson CROSS JOIN task ON task.row_id = lesson.task_row_id"
)


class Lesson(NamedTuple):
    """The advice that an agent submitted with the result of one attempt.

    Attributes:
        task_row_id: The task's row id.
        attempt: The number of the attempt.
        text: The advice.
        insight_id: The id of the insight that published it, or None.
        worker: The pool worker that wrote it, or "" for the local peer.
    """

    task_row_id: int
    attempt: int
    text: str
    insight_id: str | None
    worker: str


class LessonStore(Store):
    """The table `lesson`, whose rows are deleted with their tasks. Writes require a transaction."""

    def add(self, task_row_id: int, attempt: int, text: str, worker: str) -> None:
        """Store a worker's lesson ("" for the local peer), unless its attempt has published one."""
        self._db.write(
            "INSERT INTO lesson (task_row_id, attempt, text, worker) VALUES (?, ?, ?, ?)"
            " ON CONFLICT (task_row_id, attempt) DO UPDATE SET text = excluded.text,"
            " worker = excluded.worker WHERE insight_id IS NULL",
            task_row_id,
            attempt,
            text,
            worker,
        )

    def set_held(self, lesson: Lesson, *, is_held: bool) -> None:
        """Move a lesson from `list_due` to `list_held`, or back."""
        sql = "UPDATE lesson SET is_held = ? WHERE task_row_id = ? AND attempt = ?"
        self._db.write(sql, is_held, lesson.task_row_id, lesson.attempt)

    def list_held(self) -> list[Lesson]:
        """Return the lessons of accepted results that wait for the user's approval."""
        rows = self._db.read(f"{_SELECT} WHERE is_held AND {_IS_ACCEPTED} ORDER BY task_row_id")
        return [Lesson(*row) for row in rows]

    def find_text(self, task_row_id: int, attempt: int) -> str:
        """Return the lesson of an attempt, or "" if it has none."""
        sql = "SELECT text FROM lesson WHERE task_row_id = ? AND attempt = ?"
        row = self._db.read_one(sql, task_row_id, attempt)
        return "" if row is None else str(row[0])

    def list_due(self) -> list[Lesson]:
        """Return the published lessons to retract, followed by the unpublished ones to publish."""
        rows = self._db.read(
            f"{_SELECT} WHERE NOT is_held"
            f" AND CASE WHEN insight_id IS NULL THEN {_IS_ACCEPTED} ELSE {_IS_TAKEN_BACK} END"
            " ORDER BY insight_id IS NULL, lesson.task_row_id"
        )
        return [Lesson(*row) for row in rows]

    def find_insight(self, digest: str) -> str | None:
        """Return the id of a published lesson with this digest of its text and scope, or None."""
        row = self._db.read_one("SELECT insight_id FROM lesson WHERE digest = ?", digest)
        return None if row is None else str(row[0])

    def mark_published(self, lesson: Lesson, insight_id: str, digest: str) -> None:
        """Record the insight that states a lesson. Equal lessons share one insight."""
        sql = "UPDATE lesson SET insight_id = ?, digest = ? WHERE task_row_id = ? AND attempt = ?"
        self._db.write(sql, insight_id, digest, lesson.task_row_id, lesson.attempt)

    def count_uses(self, insight_id: str) -> int:
        """Return the number of lessons that an insight states."""
        return int(
            self._db.read("SELECT count(*) FROM lesson WHERE insight_id = ?", insight_id)[0][0]
        )

    def delete(self, lesson: Lesson) -> None:
        """Delete a lesson."""
        sql = "DELETE FROM lesson WHERE task_row_id = ? AND attempt = ?"
        self._db.write(sql, lesson.task_row_id, lesson.attempt)
