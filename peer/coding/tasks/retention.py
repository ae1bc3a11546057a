"""Delete finished tasks and their files once the retention period (`work.keep_days`) is over.

Work that the user has neither merged nor cancelled is never deleted. A merge queue is deleted with
its last task, and a mirror with its last queue, so that later submissions can build on it.
"""

from __future__ import annotations

import os
from contextlib import suppress

from peer.coding.code.results import refresh_results
from peer.coding.tasks.dispatch.late_reports import prune_reports
from peer.coding.tasks.git.mirror import list_mirrors
from peer.coding.tasks.lifecycle.kept_work import list_kept_queues
from peer.coding.tasks.lifecycle.merge_records import find_pull_request, load_merge_record
from peer.coding.tasks.lifecycle.merge_state import has_unmerged_commits
from peer.coding.tasks.repository.repositories import open_mirror, release_unused_commits
from peer.coding.tasks.repository.repository_data import prune_repository_data
from peer.coding.tasks.state_keys import (
    FINDINGS,
    GIT_DIRECTORY,
    KEPT_WORK,
    MERGE_RECORD,
    MERGE_STAMP,
    MERGED_HEADS,
    OUTPUT_REQUESTED_AT,
    UNREPORTED_WORK,
)
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.standby import StandbyStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.transfers import TransferStore
from peer.coding.tasks.storage.worker_files import name_merge_lock
from peer.coding.tasks.task_paths import get_task_dir
from peer.coding.tasks.workspace.in_use import unregister_workspace
from peer.engines.settings import WORK
from peer.home.local_peer import LocalPeer
from peer.platform.deletion import delete_tree
from soma_protocol.errors import SomaError

_STANDBY_DAYS = 14  # Since the last message about a task.
_UNCONFIRMED_MERGE_DAYS = 90  # Added while a task's repository cannot be read.


def delete_old_tasks(peer: LocalPeer) -> None:
    """Delete the tasks that finished more than `work.keep_days` days ago, with their files.

    Days are counted by a monotonic clock, so a wrong date deletes nothing. A task whose working
    directory has files that are in no commit is retained, and the user is notified.
    """
    day = peer.home.state.age_days
    with peer.home.transaction():
        peer.home[TaskStore].record_finish_day(day)
    if any(
        task.is_own and task.code.merged
        for task in peer.home[TaskStore].list_prunable(day - peer.settings[WORK].keep_days)
    ):
        refresh_results(peer, may_move=False)  # After a reset, these may be the only copies.
    last_day = day - peer.settings[WORK].keep_days
    overdue = peer.home[TaskStore].list_prunable(last_day - _UNCONFIRMED_MERGE_DAYS)
    blockers = {
        task: _delete_task_files(peer, task)
        for task in peer.home[TaskStore].list_prunable(last_day)
        if not _is_code_needed(peer, task)
        if not _is_merge_unconfirmed(peer, task) or task in overdue
    }
    reasons = [reason for reason in blockers.values() if reason]
    with peer.home.transaction():
        now_ms = peer.clock.wall_ms()
        peer.home[TaskStore].delete(task for task, reason in blockers.items() if not reason)
        kept_queues = list_kept_queues(peer) | _prune_standby_entries(peer)
        unused_queues = [
            queue.id
            for queue in peer.home[MergeQueueStore].list_all()
            if not peer.home[TaskStore].list_by_queue(queue.id, include_archived=True)
            and queue.id not in kept_queues
        ]
        for queue_id in unused_queues:
            peer.home[MergeQueueStore].delete(queue_id)
        _delete_unused_records(peer)
        prune_reports(peer)
        peer.home[TransferStore].prune()
        if reasons:
            text = reasons[0]
            if len(reasons) > 1:
                text = f"{len(reasons)} old tasks were not deleted: {text}"
            remedy = "copy any files that you need, then delete that directory"
            peer.home.problems.open_or_update("retained_files", "warn", text, remedy, now_ms)
        else:
            peer.home.problems.resolve("retained_files", now_ms)
    if peer.folder is not None:
        _delete_unused_mirrors(peer, peer.folder, unused_queues)
        prune_repository_data(peer)


def _prune_standby_entries(peer: LocalPeer) -> set[str]:
    """Stop standing by for old tasks, and return the merge queues of the others."""
    for entry in peer.home[StandbyStore].list_all():
        if entry.day < peer.home.state.age_days - _STANDBY_DAYS:
            peer.home[StandbyStore].delete(entry)
            peer.home.attachments.release([entry.submission, entry.checkpoint])
    return {entry.queue_id for entry in peer.home[StandbyStore].list_all()}


def _delete_unused_records(peer: LocalPeer) -> None:
    home = peer.home
    queues = home[MergeQueueStore].list_all()
    ids = {name for queue in queues for name in (queue.id, queue.state.repository)}
    for family in (
        FINDINGS,
        OUTPUT_REQUESTED_AT,
        UNREPORTED_WORK,
        KEPT_WORK,
        MERGED_HEADS,
        MERGE_RECORD,
        MERGE_STAMP,
        GIT_DIRECTORY,
    ):
        for suffix in list(home.state.list_suffixes(family)):
            if suffix not in ids and not home[TaskStore].exists(suffix):
                home.state.delete(family[suffix])
    home.db.write(
        "DELETE FROM approval WHERE kind IN ('commits', 'finding', 'lesson', 'plan')"
        " AND subject NOT IN (SELECT id FROM task)"
    )
    home.problems.resolve_all("stranded_tasks", peer.clock.wall_ms(), keep=ids)


def _is_merge_unconfirmed(peer: LocalPeer, task: Task) -> bool:
    """Return whether the last refresh could not look for a task's commits on its branch."""
    stamp = peer.home.state.get(MERGE_STAMP[task.code.queue or ""])
    return not stamp and load_merge_record(peer, task).has_arrived


def _is_code_needed(peer: LocalPeer, task: Task) -> bool:
    """Return whether the user can still merge or retry a task's work, or a rebuild needs it."""
    code = task.code
    if code.queue is None or (task.is_foreign and task.is_replica):
        return False
    if task.is_handed_off:
        return True
    if code.merged:
        others = peer.home[TaskStore].list_by_queue(code.queue) if code.first_revision else ()
        return any(map(has_unmerged_commits, others))
    request = find_pull_request(peer, task)
    if request is not None and request.state == "open":
        return True
    return bool(code.landed) or (task.state != "cancelled" and bool(code.saved))


def _delete_task_files(peer: LocalPeer, task: Task) -> str:
    """Delete a task's files. Return the reason if they must stay, otherwise an empty string."""
    if peer.folder is None:
        return ""
    folder = get_task_dir(peer, task.id)
    try:
        if task.options.repo and task.is_own and not task.code.merged:
            from peer.coding.code.workspace.leftovers import check_working_directory

            check_working_directory(peer, task)
        delete_tree(folder)
        unregister_workspace(peer, task)
    except SomaError as error:
        return str(error)
    except OSError as error:
        return f"cannot delete {folder} ({error.strerror})"
    return ""


def _delete_unused_mirrors(peer: LocalPeer, folder: str, deleted_queue_ids: list[str]) -> None:
    names = {open_mirror(peer, queue).name for queue in peer.home[MergeQueueStore].list_all()}
    # A failure must not fail the tick; the next call tries again.
    for mirror in list_mirrors(folder):
        with suppress(OSError, SomaError):
            if mirror.name not in names:
                mirror.delete()
            else:
                release_unused_commits(peer, mirror)
    for queue_id in deleted_queue_ids:
        with suppress(OSError):
            os.unlink(os.path.join(folder, name_merge_lock(queue_id)))
