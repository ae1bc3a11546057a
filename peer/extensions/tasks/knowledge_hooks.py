"""Add the outcomes of tasks to the owner's searches and to the reputation of workers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.knowledge.hooks import KnowledgeHooks

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from peer.kernel.base.caller import Caller
    from peer.kernel.base.local_peer import LocalPeer
    from peer.kernel.storage import Home
    from peer.knowledge.hooks import PathHistory, PrivateRecord, WorkResult


class TaskKnowledgeHooks(KnowledgeHooks):
    """The additions of tasks."""

    record_kinds = ("result", "failure", "decision")  # Only version 0.4 wrote decisions.
    result_tables = ("task_result",)

    def open_history(
        self, caller: Caller, open_peer: Callable[[], LocalPeer]
    ) -> PathHistory | None:
        """Return the history of the calling task's base commit."""
        if caller.task is None:
            return None
        from peer.extensions.tasks.learning.file_history import open_task_history
        from peer.extensions.tasks.storage.store import TaskStore

        peer = open_peer()
        return open_task_history(peer, peer.home[TaskStore].get(caller.task.id))

    def search_records(self, home: Home, words: Sequence[str]) -> Iterator[PrivateRecord]:
        """Yield the matching results and failures of tasks."""
        from peer.extensions.tasks.storage.private_records import PrivateRecordStore

        store = home[PrivateRecordStore]
        yield from filter(None, (store.find(*match) for match in store.search(words)))

    def list_results(self, home: Home) -> Sequence[WorkResult]:
        """Return the accepted and rejected results of tasks."""
        from peer.extensions.tasks.storage.results import TaskResultStore

        return home[TaskResultStore].list_all()
