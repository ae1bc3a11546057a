"""Keep the results and failures of tasks for the owner's searches.

These records are not items. They are never sent, and they are kept apart from the knowledge graph,
so that no answer, digest, prompt or bridge can reach them.

A record is written in the transaction that changes its task, and outlives the task. A result is
deleted if it is rejected or cancelled, and every record with the erased item that caused its task.
The full-text index `private_record_fts` is updated before a search.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from peer.extensions.tasks.storage.rows import ResultMetadata, Task
from peer.extensions.tasks.wire.tasks import BUILTIN_METHODS
from peer.kernel.base.text import one_line
from peer.kernel.storage.database import Store
from peer.kernel.storage.tokenizer import STEMMING_TOKENIZER
from peer.knowledge.hooks import PrivateRecord
from soma_protocol.words import expand_for_index

RESULT: Final = "result"
FAILURE: Final = "failure"
INDEX_TABLE: Final = "private_record_fts"
MAX_RECORDS_PER_KIND = 2_000  # The oldest are deleted.
_MAX_REQUEST_CHARS = 1_000
_MAX_HEADING_CHARS = 160
_MAX_OUTCOME_CHARS = 16_000
_STATES_WITH_RESULT = ("merging", "reviewing", "review", "done")
_STATES_WITHOUT_RESULT = ("open", "running", "failed", "cancelled")
_COLUMNS = "task_id, kind, request, outcome, worker, labels, at"


class PrivateRecordStore(Store):
    """The table `private_record` and its index. Writes require a transaction."""

    def record_change(self, before: Task, after: Task, now_ms: int) -> None:
        """Update a task's records after it has changed state."""
        if after.state in _STATES_WITH_RESULT and after.result:
            self.add_result(after, after.result, after.result_metadata, now_ms)
        elif after.state in _STATES_WITHOUT_RESULT:
            self._delete("task_id = ? AND kind = ?", after.id, RESULT)
        has_failed = after.state == "failed" or after.failed_attempts > before.failed_attempts
        is_bystander = after.is_foreign and after.is_replica
        if has_failed and after.attempt and not is_bystander:
            self.add_failure(after, after.reason, before.assignee or "", now_ms)

    def add_result(self, task: Task, result: str, metadata: ResultMetadata, now_ms: int) -> None:
        """Record a task's result and lesson."""
        has_lesson = metadata.learned and not task.origin.forge  # That one waits for the merge.
        lesson = f"\nLesson: {metadata.learned}" if has_lesson else ""
        self._add(task, RESULT, result + lesson, metadata.by or "", now_ms)

    def add_failure(self, task: Task, reason: str, worker: str, now_ms: int) -> None:
        """Record the latest failure of a task. `worker` is "" for the local peer."""
        self._add(task, FAILURE, reason, worker, now_ms)

    def _add(self, task: Task, kind: str, outcome: str, worker: str, now_ms: int) -> None:
        if task.method in BUILTIN_METHODS or not task.text or not outcome.strip():
            return
        request = task.text[:_MAX_REQUEST_CHARS]
        if len(outcome) > _MAX_OUTCOME_CHARS:
            half = _MAX_OUTCOME_CHARS // 2
            outcome = f"{outcome[:half]}\n…\n{outcome[-half:]}"
        self._delete("task_id = ? AND kind = ?", task.id, kind)
        # A recurring task repeats itself.
        self._delete("kind = ? AND request = ? AND outcome = ?", kind, request, outcome)
        self._db.write(
            "INSERT INTO private_record (task_id, kind, cause, worker, labels, at, request,"
            " outcome) VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
            task.id,
            kind,
            task.cause,
            worker,
            json.dumps(task.options.labels),
            now_ms,
            request,
            outcome,
        )
        self._delete(
            "row_id IN (SELECT row_id FROM private_record WHERE kind = ? ORDER BY row_id DESC"
            " LIMIT -1 OFFSET ?)",
            kind,
            MAX_RECORDS_PER_KIND,
        )

    def search(self, words: Sequence[str]) -> list[tuple[int, list[str]]]:
        """Return the row id and the matching words of each record that has any of the words.

        The records with the most words come first, and BM25 breaks ties. Without words, all records
        are returned, newest first.
        """
        newest_first = self._db.read("SELECT row_id FROM private_record ORDER BY row_id DESC")
        if not newest_first or not words:
            return [(row_id, []) for (row_id,) in newest_first]
        self._update_index()
        matches: dict[int, list[str]] = defaultdict(list)
        scores: dict[int, float] = defaultdict(float)
        sql = f"SELECT rowid, -rank FROM {INDEX_TABLE} WHERE {INDEX_TABLE} MATCH ?"
        for word in words:
            for row_id, score in self._db.read(sql, '"' + word.replace('"', " ") + '"'):
                matches[row_id].append(word)
                scores[row_id] += score
        ranked = sorted(matches, key=lambda row: (len(matches[row]), scores[row], row))
        return [(row_id, matches[row_id]) for row_id in reversed(ranked)]

    def find(self, row_id: int, words: Sequence[str]) -> PrivateRecord | None:
        """Return a record in which a search found some words, or None if it has been deleted."""
        row = self._db.read_one(f"SELECT {_COLUMNS} FROM private_record WHERE row_id = ?", row_id)
        if row is None:
            return None
        task_id, kind, request, outcome, worker, labels, at = row
        heading = f"Task: {one_line(request, _MAX_HEADING_CHARS)}\n"
        return PrivateRecord(task_id, kind, heading, outcome, worker, json.loads(labels), at, words)

    def _update_index(self) -> None:
        unindexed = (
            "SELECT row_id, request || ' ' || outcome || ' ' || labels FROM private_record"
            f" WHERE row_id > (SELECT coalesce(max(id), 0) FROM {INDEX_TABLE}_docsize)"
        )
        if self._has_index() and self._db.read_one(unindexed) is None:
            return
        self._db.require_full_text_search()
        with self._db.atomic():
            self._db.write(
                f"CREATE VIRTUAL TABLE IF NOT EXISTS {INDEX_TABLE}"
                f" USING fts5(text, tokenize = '{STEMMING_TOKENIZER}')"
            )
            self._db.write_many(
                f"INSERT INTO {INDEX_TABLE} (rowid, text) VALUES (?, ?)",
                [(row_id, expand_for_index(text)) for row_id, text in self._db.read(unindexed)],
            )

    def delete_caused_by(self, item_id: str) -> None:
        """Delete the records of the tasks that an item caused."""
        self._delete("cause = ?", item_id)

    def _delete(self, condition: str, *values: object) -> None:
        row_ids = self._db.read(f"SELECT row_id FROM private_record WHERE {condition}", *values)
        if row_ids:
            self._db.write_many("DELETE FROM private_record WHERE row_id = ?", row_ids)
            if self._has_index():
                self._db.write_many(f"DELETE FROM {INDEX_TABLE} WHERE rowid = ?", row_ids)

    def _has_index(self) -> bool:
        sql = "SELECT 1 FROM sqlite_master WHERE name = ?"
        return self._db.read_one(sql, INDEX_TABLE) is not None
