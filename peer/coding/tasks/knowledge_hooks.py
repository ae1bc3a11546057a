"""Add the outcomes of tasks to the owner's searches and to the reputation of workers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.home.text import one_line
from peer.knowledge.hooks import KnowledgeHooks, PrivateRecord

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from peer.home.storage import Home
    from peer.knowledge.hooks import WorkResult


class TaskKnowledgeHooks(KnowledgeHooks):
    """The additions of tasks."""

    record_kinds = ("result", "failure")
    result_tables = ("task_result",)

    def search_records(self, home: Home, words: Sequence[str]) -> Iterator[PrivateRecord]:
        """Yield the stored results and failures with any of the words, best and newest first."""
        from peer.coding.tasks.storage.store import TaskStore
        from peer.coding.tasks.wire.tasks import BUILTIN_METHODS
        from peer.knowledge.insights.team_work import strip_ending

        records = []
        for task in home[TaskStore].list_by_state(("done", "review", "failed")):
            kind, text = (
                ("failure", task.reason) if task.state == "failed" else ("result", task.result)
            )
            content = f"{task.text} {text} {task.options.labels}".casefold()
            matches = [word for word in words if strip_ending(word.casefold()) in content]
            if text and task.text and task.method not in BUILTIN_METHODS and (matches or not words):
                heading = f"Task: {one_line(task.text, 160)}\n"
                author, labels = task.result_metadata.by or "", task.options.labels
                records.append(
                    PrivateRecord(
                        task.id, kind, heading, text, author, labels, task.since_ms, matches
                    )
                )
        yield from sorted(records, key=lambda record: -len(record.words))

    def list_results(self, home: Home) -> Sequence[WorkResult]:
        """Return the accepted and rejected results of tasks."""
        from peer.coding.tasks.storage.results import TaskResultStore

        return home[TaskResultStore].list_all()
