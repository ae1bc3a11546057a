"""Delete the workspaces and packages of finished tasks.

The mirror has a task's work, so a later attempt can start in a new checkout. Two things exist only
in a workspace. Work that no snapshot has keeps the checkout of a task that is not done. Small files
that the agent wrote and the snapshot left out, such as ignored ones, are copied to `omitted`.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice

from peer.coding.code.workspace.checkout import delete_checkout
from peer.coding.code.workspace.environments.saved_checkouts import delete_unneeded_checkouts
from peer.coding.code.workspace.setup import list_excluded_paths, locate_workspace
from peer.coding.code.workspace.worktree import (
    WorkspaceState,
    delete_workspace,
    load_state,
    store_state,
)
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.worker_files import ATTEMPT_LOCK, list_open_attempts
from peer.coding.tasks.task_paths import AGENT_STATE, INPUTS, OMITTED_DIR, get_task_dir
from peer.coding.tasks.workspace.in_use import (
    list_tasks_with_workspace,
    unregister_workspace,
)
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder
from peer.platform.deletion import delete_tree, is_real_directory
from peer.platform.untrusted_files import open_untrusted_file, write_untrusted_file
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace

MAX_KEPT_BYTES = 1 << 20  # For a task's omitted files, and for the sessions of each engine.
MAX_QUEUED_WORKSPACES = 1  # Further results in a merge queue lose their packages.
_BLOCK_BYTES = 4096  # The least disk space that a file or directory takes.


def release_workspaces(peer: LocalPeer) -> None:
    """Delete the workspaces of finished tasks, and the saved checkouts that no task needs."""
    delete_unneeded_checkouts(peer)
    for task in list_tasks_with_workspace(peer):
        if task.is_finished:
            _release_workspace(peer, task)


def make_room_for_workspace(peer: LocalPeer, task: Task) -> None:
    """Free the disk space of one installation of the packages before a task starts.

    If agents are faster than the check, every result in the merge queue would otherwise hold one.
    """
    release_workspaces(peer)
    if os.path.lexists(locate_workspace(get_task_dir(peer, task.id)).directory):
        return
    if not peer.home[MergeQueueStore].get(task.code.queue).state.config.setup:
        return
    queued = [
        other
        for other in list_tasks_with_workspace(peer)
        if (other.state, other.code.queue) == ("merging", task.code.queue)
        and os.path.isdir(locate_workspace(get_task_dir(peer, other.id)).directory)
    ]
    if len(queued) > MAX_QUEUED_WORKSPACES:
        _release_workspace(peer, queued[-1])


def delete_merged_files(folder: str) -> None:
    """Delete all that a merged task's folder keeps only for a further attempt."""
    for name in glob.glob(f"{AGENT_STATE}-*", root_dir=folder):
        delete_tree(os.path.join(folder, name))
    delete_tree(os.path.join(folder, INPUTS))
    delete_workspace(folder)


def _release_workspace(peer: LocalPeer, task: Task) -> None:
    folder = get_task_dir(peer, task.id)
    with (
        suppress(OSError, SomaError),
        lock.try_acquire(folder if os.path.isdir(folder) else None, ATTEMPT_LOCK) as is_locked,
    ):
        # The agent of a dead worker runs until its attempt has been cleaned up.
        if not is_locked or task.id in list_open_attempts(peer):
            return
        if peer.home[TaskStore].get(task.id).state != task.state:
            return
        with suppress(OSError, SomaError):  # Retention tries again, and reports a failure.
            _delete_files(folder, task)
        if task.is_finished:
            unregister_workspace(peer, task)


def _delete_files(folder: str, task: Task) -> None:
    checkout = locate_workspace(folder)
    state = load_state(folder)
    if state is not None and state.has_directory:
        if task.state != "done" and (state.has_unsaved_work or state.stray_work):
            return
        _keep_omitted_files(folder, state)
        # In a new checkout, the changes of an earlier setup would pass for the agent's.
        commit = state.commit if state.changed_in_attempt else ""
        store_state(
            folder, replace(state, commit=commit, has_directory=False, has_unsaved_work=False)
        )
    delete_checkout(checkout)
    for name in glob.glob(f"{AGENT_STATE}-*", root_dir=folder) if task.state == "done" else ():
        if _list_small_tree(folder, name, MAX_KEPT_BYTES) is None:
            delete_tree(os.path.join(folder, name))


def _keep_omitted_files(folder: str, state: WorkspaceState) -> None:
    """Copy the agent's uncommitted files, except for paths that exceed the remaining space."""
    directory = locate_workspace(folder).directory
    target = os.path.join(folder, OMITTED_DIR)
    excluded = set(list_excluded_paths(folder))  # Copied files may be secret.
    free_bytes = MAX_KEPT_BYTES
    for path in state.omitted_paths:
        for name in _list_small_tree(directory, path.rstrip("/"), free_bytes) or ():
            with suppress(UsageError), open_untrusted_file(directory, name) as file:
                if name in excluded or os.fstat(file.fileno()).st_mtime_ns < state.started_ns:
                    continue
                content = file.read(max(free_bytes, 0))
                free_bytes -= len(content) + _BLOCK_BYTES * (1 + name.count("/"))
                if free_bytes >= 0:
                    make_private_folder(target)
                    write_untrusted_file(target, name, content, 0o600)


def _list_small_tree(root: str, path: str, max_bytes: int) -> Sequence[str] | None:
    """Return a relative path and those below it, or None if they are too large or unreadable.

    No file is opened. The names are untrusted.
    """
    names = [path]
    try:
        for name in names:
            absolute = os.path.join(root, name)
            max_bytes -= os.lstat(absolute).st_size + _BLOCK_BYTES
            if max_bytes < 0:
                return None
            if is_real_directory(absolute):
                with os.scandir(absolute) as entries:
                    limited = islice(entries, max_bytes // _BLOCK_BYTES + 1)
                    names.extend(f"{name}/{entry.name}" for entry in limited)
    except OSError:
        return None
    return names
