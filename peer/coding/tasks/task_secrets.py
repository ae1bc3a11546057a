"""Select the secrets that the texts of a task may contain."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from peer.coding.tasks.task_paths import WORKSPACE, get_task_dir
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector

if TYPE_CHECKING:
    from peer.coding.tasks.storage.rows import Task


def list_task_directories(peer: LocalPeer, *tasks: Task) -> tuple[str, ...]:
    """Return the directories whose environment files the agents of some tasks may have read."""
    directories = [task.options.repo for task in tasks if task.is_own and task.options.repo]
    if peer.folder:
        directories += [os.path.join(get_task_dir(peer, task.id), WORKSPACE) for task in tasks]
    return tuple(directories)


def open_detector(peer: LocalPeer, *tasks: Task) -> SecretDetector:
    """Return a detector that also knows the secrets in the repositories of some tasks."""
    return SecretDetector(peer, list_task_directories(peer, *tasks))


def select_mask(peer: LocalPeer, task: Task) -> Callable[[str], str]:
    """Return the function that masks a task's output. Its own submitter may see credentials."""
    detector = open_detector(peer, task)
    return detector.mask_own if task.is_own else detector.mask
