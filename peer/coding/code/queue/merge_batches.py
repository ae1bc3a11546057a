"""Read the candidates for a merge queue's next batch, and record a batch that has passed."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import NamedTuple

from peer.coding.code.queue.batching import Candidate
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.home.local_peer import LocalPeer
from soma_protocol.records import replace


class PassedResult(NamedTuple):
    """A task as it was before the checks, its commit if it has one, and its new metadata."""

    task: Task
    commit: str | None
    metadata: ResultMetadata


def list_candidates(
    peer: LocalPeer,
    queue: MergeQueue,
    identify_permissions: Callable[[Task], Hashable] = lambda task: None,
) -> list[Candidate]:
    """Return a queue's waiting results in order, grouped by the permissions of their checks."""
    candidates = []
    for task in merge_state.list_due_tasks(peer):
        if task.code.queue != queue.id or task.state != "merging":
            continue
        group = (merge_state.is_review_due(task), identify_permissions(task))
        missing = merge_state.list_missing_predecessors(peer, task)
        candidates.append(
            Candidate(
                task.id,
                task.id if _needs_own_batch(task) else group,
                frozenset(other.id for other in missing if not other.is_finished),
                task.code.is_withdrawn,
            )
        )
    return candidates


def _needs_own_batch(task: Task) -> bool:
    """Return whether a result is likely to fail a batch, or is compared with a base of its own."""
    if merge_state.needs_rebase_for_review(task):
        return True
    check = task.result_metadata.check
    return bool(task.code.landed or task.code.failed_checks or (check and check.base_status))


def record_batch(peer: LocalPeer, queue: MergeQueue, results: Sequence[PassedResult]) -> bool:
    """Land all results of a batch or send them to review, inside a transaction.

    Returns:
        False, without any change, if the queue or one of the tasks has changed during the checks.
    """
    store = peer.home[TaskStore]
    if not all(merge_state.is_current(peer, queue, result.task) for result in results):
        return False
    for task, commit, metadata in results:
        merge_state.update_authors(peer, store.get(task.id))
        merge_state.record_landing(peer, queue, task, commit, metadata)
        queue = peer.home[MergeQueueStore].get(queue.id)
    # The commits below the top are unchecked, so a cancellation must withdraw the whole batch.
    if len(results) > 1 and any(result.metadata.check for result in results):
        for task in (store.get(result.task.id) for result in results):
            if task.code.landed:
                store.set_code(task, replace(task.code, last_revision=queue.state.revision))
    return True
