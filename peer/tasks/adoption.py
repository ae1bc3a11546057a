"""Add the repository tasks that have no merge queue to one, without losing their work.

These are the occurrences of recurring tasks, which start from the user's commit at that time, and
the tasks of version 0.2. That version gave each task a worktree and the branch `peer/ID` in the
user's repository. The branch is left as it is.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress

from peer.core.local_peer import LocalPeer
from peer.core.task_paths import WORKSPACE, get_task_dir
from peer.git.mirror import TaskMirror
from peer.git.user_repository import UserRepository, name_branch
from peer.storage.tasks.merge_queues import MergeQueue
from peer.storage.tasks.rows import Task
from peer.tasks.lifecycle import merge_state
from peer.tasks.workspace.repositories import open_mirror, prepare_submission
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_OLD_WORKTREE = f"{WORKSPACE}-0.2"


def lacks_merge_queue(task: Task) -> bool:
    """Return whether a task has a repository but no merge queue."""
    return bool(task.options.repo) and task.code.queue is None


def adopt_task(peer: LocalPeer, task: Task) -> Task:
    """Add a task to the merge queue of the user's current branch, with its commits as saved work.

    Returns:
        The updated task.

    Raises:
        UsageError: The repository is unusable, or the task's folder needs the user's attention.
        SomaError: Git failed.
    """
    if task.submitter or task.coordinator:
        raise UsageError("version 0.2 received this task; its submitter must retry it")
    _move_old_worktree(peer, task)
    state = prepare_submission(peer, task.options.repo, "")
    mirror = open_mirror(peer, MergeQueue("", "", task.options.repo, state))
    base, tip = _fetch_old_commits(task, mirror)
    saved = None
    if tip:
        saved = mirror.git.create_commit(f"{tip}^{{tree}}", [base], peer.address, "Adopt old work")
        mirror.keep_commits(task.id, saved)
    with peer.home.transaction():
        current = peer.home.tasks.get_by_row_id(task.row_id)
        if lacks_merge_queue(current):
            merge_state.accept_submission(peer, "", state, task.options.repo)
            peer.home.tasks.set_code(task, replace(current.code, queue=state.id, saved=saved))
            merge_state.fix_base(peer, peer.home.tasks.get_by_row_id(task.row_id))
    return peer.home.tasks.get_by_row_id(task.row_id)


def describe_old_branch(task: Task) -> str | None:
    """Tell the user where version 0.2 left a task's commits, or return None for any other task."""
    if task.submitter or not lacks_merge_queue(task):
        return None
    if not json.loads(task.result_metadata).get("changed"):
        return None
    return f"version 0.2 put this task on the branch {name_branch(task.id)}; use git for it"


def check_old_folder(peer: LocalPeer, task: Task) -> None:
    """Raise UsageError if a task without a merge queue has a worktree, which may hold work."""
    directory = os.path.join(get_task_dir(peer, task.id), WORKSPACE)
    if os.path.lexists(directory):
        raise UsageError(
            f"version 0.2 left this task's files in {directory}; copy what you need, delete that"
            " directory and run `git worktree prune` in the repository"
        )


def _move_old_worktree(peer: LocalPeer, task: Task) -> None:
    """Make room for a clone. Only a session that ended normally had its work committed."""
    folder = get_task_dir(peer, task.id)
    sessions = peer.home.tasks.list_runs(task)
    if sessions and sessions[-1].ended_at is not None and not sessions[-1].reason:
        with suppress(OSError):  # There is no worktree, or the check below reports it.
            os.rename(os.path.join(folder, WORKSPACE), os.path.join(folder, _OLD_WORKTREE))
    check_old_folder(peer, task)


def _fetch_old_commits(task: Task, mirror: TaskMirror) -> tuple[str, str]:
    """Copy a task's commits into its new mirror, and return its base and tip, or empty strings."""
    repository = UserRepository(task.options.repo)
    tip = repository.resolve_branch(name_branch(task.id))
    if not tip:
        return "", ""
    mirror.fetch_from_user(repository, tip)
    return repository.git.query("merge-base", repository.head, tip) or tip, tip
