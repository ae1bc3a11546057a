"""Add the repository tasks that have no merge queue to one, without losing their work.

These are the occurrences of recurring tasks, which start from the user's commit at that time, and
the tasks of earlier versions. Those versions gave each task the branch `peer/ID` in the user's
repository, which is left as it is. Some also kept a mirror, in which `tasks/` lists the tasks, and
described the task's checkout in `branch.json`.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import Any

from peer.core.context import Context
from peer.storage.merge_queues import MergeQueue
from peer.storage.tasks import Task
from peer.tasks import integration
from peer.tasks.mirror import Mirror
from peer.tasks.paths import WORKSPACE, get_task_dir
from peer.tasks.repositories import open_mirror, prepare_submission
from peer.tasks.user_repository import UserRepository
from peer.tasks.workspace import WorkspaceState, store_state
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace

_STATE_FILE = "branch.json"


def lacks_merge_queue(task: Task) -> bool:
    """Return whether a task has a repository but no merge queue."""
    return bool(task.options.repo) and task.code.queue is None


def adopt_task(peer: Context, task: Task) -> Task:
    """Add a task to the merge queue of the user's current branch, with its commits as saved work.

    Returns:
        The updated task.

    Raises:
        UsageError: The repository is unusable, or the task's folder needs the user's attention.
        SomaError: Git failed.
    """
    if task.submitter or task.coordinator:
        raise UsageError("an older version received this task; its submitter must retry it")
    folder = get_task_dir(peer, task.id)
    old_state = _load_old_state(folder)
    state = prepare_submission(peer, task.options.repo, "")
    mirror = open_mirror(peer, MergeQueue("", "", task.options.repo, state))
    base, tip = _fetch_old_commits(peer, task, old_state, mirror)
    saved = None
    if tip:
        saved = mirror.git.create_commit(f"{tip}^{{tree}}", [base], peer.address, "Adopt old work")
        mirror.keep_commits(task.id, saved)
    directory = os.path.join(folder, WORKSPACE)
    if saved and old_state.get("workspace") == tip:
        workspace = WorkspaceState(
            mirror=mirror.name,
            source=saved,
            base=base,
            commit=saved,
            has_directory=True,
            has_unsaved_work=old_state["has_unsaved_work"],
        )
        store_state(folder, workspace)
    elif old_state.get("has_unsaved_work") and os.path.lexists(directory):
        raise _build_leftover_error(directory)
    with peer.home.transaction():
        current = peer.home.tasks.get_by_row_id(task.row_id)
        if lacks_merge_queue(current):
            integration.accept_submission(peer, "", state, task.options.repo)
            peer.home.tasks.set_code(task, replace(current.code, queue=state.id, saved=saved))
            integration.fix_base(peer, peer.home.tasks.get_by_row_id(task.row_id))
    return peer.home.tasks.get_by_row_id(task.row_id)


def check_old_folder(peer: Context, task: Task) -> None:
    """Verify that the folder of a finished task without a merge queue can be deleted.

    Raises:
        SomaError: The folder or the old mirror holds work that the user's repository lacks.
    """
    folder = get_task_dir(peer, task.id)
    state = _load_old_state(folder)
    if not state:
        return
    if state["tip"] not in (state["base"], state["published"]):
        raise SomaError(
            f"the task has commits that never reached your repository; retry it, or delete {folder}"
        )
    directory = os.path.join(folder, WORKSPACE)
    if (state["has_unsaved_work"] or state["omitted_paths"]) and os.path.lexists(directory):
        raise SomaError(f"{directory} may hold work that never reached your repository")


def has_old_tasks(peer: Context, mirror: Mirror) -> bool:
    """Return whether a mirror is from an earlier version and one of its tasks still has files."""
    with suppress(FileNotFoundError):
        task_ids = os.listdir(os.path.join(mirror.path, "tasks"))
        return any(os.path.isdir(get_task_dir(peer, task_id)) for task_id in task_ids)
    return False


def _fetch_old_commits(
    peer: Context, task: Task, old_state: dict[str, Any], mirror: Mirror
) -> tuple[str, str]:
    """Copy a task's commits into its new mirror, and return its base and tip, or empty strings."""
    repository = UserRepository(task.options.repo)
    user_tip = repository.resolve_branch(f"peer/{task.id[:8]}")
    is_published = not old_state or old_state["tip"] == old_state["published"]
    if user_tip and is_published:  # The user may have added commits.
        mirror.fetch_from_user(repository, user_tip)
        return repository.git.query("merge-base", repository.head, user_tip) or user_tip, user_tip
    if not old_state:
        return "", ""
    old_mirror = Mirror(peer.folder or "", old_state["mirror"])
    for commit in (old_state["base"], old_state["tip"]):
        mirror.git.fetch(old_mirror.path, commit, "--update-shallow")
    return old_state["base"], old_state["tip"]


def _load_old_state(task_folder: str) -> dict[str, Any]:
    """Return the content of `branch.json`, which is empty if the task has no such file."""
    with (
        suppress(FileNotFoundError, ValueError),
        open(os.path.join(task_folder, _STATE_FILE), encoding="utf-8") as file,
    ):
        return dict(json.load(file))
    if os.path.lexists(directory := os.path.join(task_folder, WORKSPACE)):
        raise _build_leftover_error(directory)
    return {}


def _build_leftover_error(directory: str) -> UsageError:
    return UsageError(
        f"an older version left this task's files in {directory}; copy what you need, delete that"
        " directory and run `git worktree prune` in the repository"
    )
