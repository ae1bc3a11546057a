"""Recognise the user's repositories after they were moved, cloned again or replaced (MORN-31).

A path alone does not identify a repository. It is the one from which tasks were submitted if it has
the same git directory, wherever that is now, the same origin, or else the same first commit.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.state_keys import GIT_DIRECTORY
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.home.local_peer import LocalPeer
from peer.home.repository import find_repository
from peer.home.storage.paths import get_home_root
from soma_protocol.errors import UsageError


def record_location(peer: LocalPeer, repository_id: str, repository: UserRepository) -> None:
    """Remember a repository's git directory, which outlives its linked worktrees."""
    location = [os.path.realpath(repository.git_directory), _read_fingerprint(repository)]
    if location != _load_location(peer, repository_id):
        with peer.home.db.atomic():
            peer.home.state.put(GIT_DIRECTORY[repository_id], json.dumps(location))


def locate_repository(peer: LocalPeer, queue: MergeQueue, *others: str) -> UserRepository:
    """Open a queue's repository at its path, in its main worktree, or at one of `others`.

    Raises:
        UsageError: None of these places has the repository.
    """
    git_directory, _ = _load_location(peer, queue.state.repository)
    main_worktree = git_directory.removesuffix(f"{os.sep}.git")
    errors = []
    for path in dict.fromkeys((queue.path, main_worktree, *others)):
        try:
            repository = UserRepository(path)
        except UsageError as error:
            errors.append(error)
            continue
        if _is_same_repository(peer, queue, repository):
            return repository
        errors.append(UsageError(f"{path} now holds another repository"))
    raise errors[0]


def belongs_to(peer: LocalPeer, queue: MergeQueue, repository: UserRepository) -> bool:
    """Return whether a queue's tasks are merged in a repository, and not in another clone."""
    git_directory, _ = _load_location(peer, queue.state.repository)
    is_same_directory = git_directory == os.path.realpath(repository.git_directory)
    return (
        is_same_directory and not queue.submitter and _is_same_repository(peer, queue, repository)
    )


def find_current_worktree(peer: LocalPeer) -> str:
    """Return the working tree in which the user runs this command, or "" if there is none."""
    if peer.caller.is_agent or peer.folder is None:
        return ""
    with suppress(OSError):
        repository = find_repository(os.getcwd())
        # A task's agent can write the git directory of its checkout.
        checkouts = Path(get_home_root(peer.folder), "peers").resolve()
        if repository and not Path(repository.root).is_relative_to(checkouts):
            return repository.root
    return ""


def _is_same_repository(peer: LocalPeer, queue: MergeQueue, repository: UserRepository) -> bool:
    _, fingerprint = _load_location(peer, queue.state.repository)
    if fingerprint and fingerprint == _read_fingerprint(repository):
        return True
    state = peer.home[MergeQueueStore].find_submitted_state(queue.id) or queue.state
    scope = state.scope or ""
    worktree = find_repository(repository.path)
    # Different projects can start from the same template.
    if "/" in scope and worktree and worktree.origin:
        return worktree.origin == scope
    return any(map(repository.git.resolve_commit, filter(None, (state.root, scope))))


def _read_fingerprint(repository: UserRepository) -> str:
    """Identify a git directory by a file that git creates with it and never rewrites."""
    try:
        status = os.stat(os.path.join(repository.git_directory, "description"))
    except OSError:
        return ""
    return f"{status.st_ino}:{status.st_mtime_ns}"


def _load_location(peer: LocalPeer, repository_id: str) -> list[str]:
    """Return the path and the fingerprint of a repository's git directory, which may be empty."""
    stored = peer.home.state.get(GIT_DIRECTORY[repository_id])
    return list(json.loads(stored)) if stored else ["", ""]
