"""Deliver kept work that a coordinator has adopted, without running its agent again."""

from __future__ import annotations

from peer.extensions.tasks.git.saved_work import merge_saved_work
from peer.extensions.tasks.lifecycle import kept_work
from peer.extensions.tasks.lifecycle.outcome import AttemptOutcome
from peer.extensions.tasks.repository.repositories import open_mirror, require_mirror
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.transfer import attempt_logs
from peer.extensions.tasks.transfer.commit_transfer import filter_stored_commits
from peer.extensions.tasks.worker.attempt import Attempt
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol.records import replace


def find_adopted_outcome(peer: LocalPeer, task: Task) -> AttemptOutcome | None:
    """Return the outcome that a task's current attempt has to deliver again, if there is one."""
    work = kept_work.load_kept_work(peer, task) if task.options.is_remote else None
    if work is None or not work.is_requested:
        return None
    if work.is_question:
        return AttemptOutcome(question=work.text, metadata=work.metadata)
    return AttemptOutcome(result=work.text, metadata=work.metadata)


def deliver_adopted_work(attempt: Attempt) -> AttemptOutcome | None:
    """Make adopted work the saved work of an attempt.

    Returns:
        Its outcome, or None if the agent must run: nothing was adopted, the commit is gone, or it
        conflicts with the attempt's base. In the last case, the agent resolves the conflict.

    Raises:
        SomaError: Git failed.
    """
    peer = attempt.peer
    task = attempt.task
    outcome = find_adopted_outcome(peer, task)
    work = kept_work.load_kept_work(peer, task)
    if outcome is None or work is None:
        return None
    attempt_logs.continue_attempt(
        attempt.folder,
        attempt_logs.name_attempt(work.offer.term, work.offer.attempt),
        attempt_logs.name_attempt(task.term, task.attempt),
    )
    attempt.write_log("--- the work above was adopted")
    if not task.options.repo or task.discards_changes:
        return outcome
    saved = _rebase_work(attempt, work)
    with peer.home.transaction():
        current = peer.home[TaskStore].get_by_row_id(task.row_id)
        if (current.state, current.lease_id) != ("running", task.lease_id):
            return AttemptOutcome(error="stopped", is_permanent=True)
        if saved is None:
            kept_work.discard_work(peer, task)
            return None
        peer.home[TaskStore].set_code(current, replace(current.code, saved=saved))
    metadata = replace(outcome.metadata, saved_queue=task.code.queue, saved_commit=saved)
    return replace(outcome, metadata=metadata)


def _rebase_work(attempt: Attempt, work: kept_work.KeptWork) -> str | None:
    """Return kept work as a child of the attempt's base, or None if it is gone or conflicts."""
    peer = attempt.peer
    task = attempt.task
    commit = work.metadata.saved_commit
    former_queue = peer.home[MergeQueueStore].find(work.metadata.saved_queue)
    if commit is None or former_queue is None:
        return None
    former_mirror = open_mirror(peer, former_queue)
    if not filter_stored_commits(former_mirror, [commit]):
        return None
    queue = peer.home[MergeQueueStore].get(task.code.queue)
    mirror = require_mirror(peer, queue)
    if mirror.name != former_mirror.name:
        mirror.fetch_from_mirror(former_mirror, commit)
    base = task.code.base or queue.state.tip
    result = merge_saved_work(mirror, task, commit, base, queue.state.root)
    if result.conflicts:
        attempt.task = task._replace(code=replace(task.code, saved=commit))
        return None
    saved = mirror.git.create_commit(result.tree, [base], peer.address, "Save adopted work")
    mirror.keep_commits(task.id, saved)
    return saved
