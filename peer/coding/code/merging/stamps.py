"""Tell cheaply whether the stored merge state still matches git; `refresh` updates it."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable
from functools import cache

from peer.coding.tasks.git.command import Git
from peer.coding.tasks.lifecycle.merge_records import get_target, list_user_queues
from peer.coding.tasks.policy.acceptance import list_unaccepted_paths
from peer.coding.tasks.policy.provenance import get_calling_task
from peer.coding.tasks.repository.mirrors import name_mirror
from peer.coding.tasks.state_keys import MERGE_STAMP
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import MIRRORS
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import HomeError, SomaError


def read_repository_refs(path: str) -> str:
    """Return the refs of a repository as text, or "" if they cannot be read."""
    try:
        return Git.with_user_config(path).run("show-ref", "--head")
    except SomaError:
        return ""


def compute_stamp(peer: LocalPeer, queue: MergeQueue, read_refs: Callable[[str], str]) -> str:
    """Return a hash of everything on which a queue's merge state depends."""
    tasks = [
        (
            task.id,
            task.state,
            task.pending_action,
            task.code.landed,
            task.is_merged,
            get_target(peer, task),
            list_unaccepted_paths(peer, task),
        )
        for task in peer.home[TaskStore].list_by_queue(queue.id)
    ]
    assert peer.folder is not None
    has_mirror = os.path.isdir(
        os.path.join(peer.folder, MIRRORS, name_mirror(queue), "objects", "pack")
    )
    archived = peer.home[MergeQueueStore].list_archived_ids(queue.id)
    inputs = (queue.path, queue.state.tip, read_refs(queue.path), has_mirror, tasks, archived)
    return hashlib.sha256(ascii(inputs).encode()).hexdigest()


def has_stale_queue(peer: LocalPeer) -> bool:
    """Return whether the tasks or refs of a user's queue have changed since its last refresh."""
    if peer.folder is None or get_calling_task(peer) is not None:
        return False
    read_refs = cache(read_repository_refs)
    try:
        return any(
            compute_stamp(peer, queue, read_refs) != peer.home.state.get(MERGE_STAMP[queue.id])
            for queue in list_user_queues(peer)
        )
    except OSError, HomeError:
        return True
