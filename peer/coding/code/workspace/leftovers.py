"""Keep retention from deleting a working directory that has the only copy of a file."""

from __future__ import annotations

import os

from peer.coding.code.workspace import worktree
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import OMITTED_DIR, WORKSPACE, get_task_dir
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import SomaError


def check_working_directory(peer: LocalPeer, task: Task) -> None:
    """Raise SomaError if a task's working directory has files that exist nowhere else."""
    folder = get_task_dir(peer, task.id)
    directory = os.path.join(folder, WORKSPACE)
    state = worktree.load_state(folder)
    if state is not None and not state.has_directory:
        directory = os.path.join(folder, OMITTED_DIR)
    if state is None or not os.path.lexists(directory):
        return
    if state.has_unsaved_work:
        raise SomaError(f"{directory} may hold work that never reached your repository")
    config = peer.home[MergeQueueStore].get(task.code.queue).state.config
    if state.omitted_paths and not (config.setup or config.copy):  # These leave files anyway.
        paths = [
            path for path in state.omitted_paths if os.path.lexists(os.path.join(directory, path))
        ]
        raise SomaError(f"{directory} has files that are in no commit: {format_paths(paths)}")
