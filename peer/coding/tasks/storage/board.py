"""The board's queries of the task queue. Those for open tasks read no finished ones."""

from __future__ import annotations

from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore


class BoardStore(TaskStore):
    """The task queue, by the selections of the board."""

    def list_by_prefix(self, prefix: str) -> list[Task]:
        """Return up to two tasks whose ids begin with a prefix."""
        return self._select("id >= ? AND id < ? LIMIT 2", prefix, prefix + "\x7f")

    def list_unsettled(self) -> list[Task]:
        """Return the tasks that are unfinished or have failed."""
        return self._select("state <> 'done' AND state <> 'cancelled'", cached=True)

    def list_finished_since(self, since_ms: int) -> list[Task]:
        """Return the tasks that have finished at or after a Unix time."""
        finished = "(state = 'done' OR state = 'failed' OR state = 'cancelled')"
        return self._select(f"{finished} AND since_ms >= ?", since_ms)

    def list_unmerged_of_others(self) -> list[Task]:
        """Return the other peers' tasks that were coordinated here, and wait to be merged."""
        return self._select(
            "state = 'done' AND submitter <> '' AND coordinator = '' AND json_extract(code,"
            " '$.landed[0]') IS NOT NULL AND json_extract(code, '$.merged') IS NOT 1",
            cached=True,
        )
