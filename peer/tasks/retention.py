"""Delete finished tasks and their files once the retention period (`work.keep_days`) is over."""

from __future__ import annotations

import os

from peer.core.context import Context
from peer.core.deletion import delete_tree
from peer.storage.tasks import Task
from peer.tasks.mirror import prune_mirrors
from peer.tasks.paths import MIRRORS, get_task_dir
from peer.tasks.workspace import release_workspace
from soma_protocol.errors import SomaError

_RETAINED_FILES_NOTICE_KEY = "worktrees"


def delete_old_tasks(peer: Context) -> None:
    """Delete the tasks that finished more than `work.keep_days` days ago, with their files.

    Days are counted by a monotonic clock, so a wrong date deletes nothing. A task whose work never
    reached the user's repository is retained, and the user is notified.
    """
    day = peer.home.state.age_days
    with peer.home.transaction():
        peer.home.tasks.record_finish_day(day)
    blockers = {
        task: _delete_task_files(peer, task)
        for task in peer.home.tasks.list_prunable(day - peer.settings.work.keep_days)
    }
    reasons = [reason for reason in blockers.values() if reason]
    with peer.home.transaction():
        now_ms = peer.clock.wall_ms()
        peer.home.tasks.delete(task for task, reason in blockers.items() if not reason)
        if reasons:
            text = (
                f"{len(reasons)} old tasks were not deleted: {reasons[0]}"
                if reasons[1:]
                else reasons[0]
            )
            remedy = "copy any files that you need, then delete that directory"
            peer.home.notices.open_or_update(
                _RETAINED_FILES_NOTICE_KEY, "warn", text, remedy, now_ms
            )
        else:
            peer.home.notices.resolve(_RETAINED_FILES_NOTICE_KEY, now_ms)
    if peer.folder is not None and os.path.isdir(os.path.join(peer.folder, MIRRORS)):
        prune_mirrors(peer.folder, lambda task_id: os.path.isdir(get_task_dir(peer, task_id)))


def _delete_task_files(peer: Context, task: Task) -> str:
    """Delete a task's files. Return the reason if they must stay, otherwise an empty string."""
    if peer.folder is None:
        return ""
    folder = get_task_dir(peer, task.id)
    try:
        if task.options.repo:
            release_workspace(peer, task)
        delete_tree(folder)
    except SomaError as error:
        return str(error)
    except OSError as error:
        return f"cannot delete {folder} ({error.strerror})"
    return ""
