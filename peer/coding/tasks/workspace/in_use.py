"""Track the tasks that have a workspace on this machine, cheaply enough for every tick."""

from __future__ import annotations

from pathlib import Path

from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.worker_files import OPEN_WORKSPACES, list_open_workspaces
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder


def register_workspace(peer: LocalPeer, task: Task) -> None:
    """Record that a task is about to get a workspace. The caller holds `ATTEMPT_LOCK`."""
    assert peer.folder is not None
    path = Path(peer.folder, OPEN_WORKSPACES, task.id)
    make_private_folder(str(path.parent))
    path.touch()


def unregister_workspace(peer: LocalPeer, task: Task) -> None:
    """Record that a task's workspace needs no further clean-up."""
    assert peer.folder is not None
    Path(peer.folder, OPEN_WORKSPACES, task.id).unlink(missing_ok=True)


def list_tasks_with_workspace(peer: LocalPeer) -> list[Task]:
    """Return the tasks whose workspace is registered, oldest first."""
    store = peer.home[TaskStore]
    tasks = map(store.get, filter(store.exists, list_open_workspaces(peer)))
    return sorted(tasks, key=lambda task: task.row_id)
