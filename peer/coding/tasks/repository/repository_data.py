"""Locate and expire the data that setup and checks keep for each repository.

That data is the download caches, saved checkouts, passed checks and another peer's copied files.
A coordinator can claim any submitter and repository, so its own address is part of the key.
"""

from __future__ import annotations

import glob
import hashlib
import os
from contextlib import suppress

from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.home.local_peer import LocalPeer
from peer.platform.deletion import delete_tree
from soma_protocol import DAY_MS

ENVIRONMENTS = "environments"
SECRET_ENVIRONMENTS = "environments-with-copies"  # Setup may have stored their content.
CHECKOUTS = "checkouts"
PASSES = "passes"
COPIES = "copies"
KEEP_UNUSED_MS = 30 * DAY_MS
_REPOSITORIES_DIR = "repositories"  # In the identity's directory.


def name_repository(queue: MergeQueue) -> str:
    """Return the key that all queues of one coordinator, submitter and repository share."""
    names = "\0".join((queue.coordinator, queue.submitter, queue.state.repository))
    return hashlib.sha256(names.encode()).hexdigest()[:32]


def locate_repository_data(peer: LocalPeer, queue: MergeQueue, kind: str) -> str:
    """Return the directory for a kind of data, such as `PASSES`, which may not exist yet."""
    assert peer.folder is not None
    return os.path.join(peer.folder, _REPOSITORIES_DIR, name_repository(queue), kind)


def list_repository_data(peer: LocalPeer, kind: str) -> list[str]:
    """Return the paths in all repositories' directories for a kind of data."""
    if peer.folder is None:
        return []
    return glob.glob(os.path.join(glob.escape(peer.folder), _REPOSITORIES_DIR, "*", kind, "*"))


def prune_repository_data(peer: LocalPeer) -> None:
    """Delete the copied files of repositories without a queue, and their caches after 30 days."""
    if peer.folder is None:
        return
    parent = os.path.join(peer.folder, _REPOSITORIES_DIR)
    in_use = set(map(name_repository, peer.home[MergeQueueStore].list_all()))
    for name in set(glob.glob("*", root_dir=parent)) - in_use:
        directory = os.path.join(parent, name)
        with suppress(OSError):  # The next call tries again.
            delete_tree(os.path.join(directory, COPIES))
            delete_tree(os.path.join(directory, CHECKOUTS))
            delete_tree(os.path.join(directory, SECRET_ENVIRONMENTS))
            changed_s = max((entry.stat().st_mtime for entry in os.scandir(directory)), default=0)
            if peer.clock.wall_ms() - 1000 * changed_s > KEEP_UNUSED_MS:
                delete_tree(directory)
