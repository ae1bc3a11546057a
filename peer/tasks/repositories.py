"""Describe the user's repository for a submission, and locate the mirror of a merge queue."""

from __future__ import annotations

import hashlib
import os

from peer.core.context import Context
from peer.tasks.user_repository import UserRepository
from soma_protocol import canonical
from soma_protocol.task_records import MergeQueueState


def prepare_submission(peer: Context, path: str, coordinator: str) -> MergeQueueState:
    """Return the state of a merge queue that starts at the user's current commit.

    Args:
        peer: The local peer, which is the submitter.
        path: A directory in the user's repository.
        coordinator: The coordinator's full address, or "" for the local peer.

    Raises:
        UsageError: Tasks cannot run in that repository.
    """
    repository = UserRepository(path)
    target = repository.git.query("symbolic-ref", "--short", "HEAD") or "HEAD"
    repository_id = _hash_names(peer.address, os.path.realpath(repository.git_directory))
    return MergeQueueState(
        id=name_queue(peer.address, coordinator or peer.address, repository_id, target),
        repository=repository_id,
        target=target,
        root=repository.head,
        tip=repository.head,
    )


def name_queue(submitter: str, coordinator: str, repository_id: str, target: str) -> str:
    """Return the id of a merge queue. Both peers are given by their full addresses."""
    return _hash_names(submitter, coordinator, repository_id, target)


def _hash_names(*names: str) -> str:
    return canonical.encode_base32(hashlib.sha256(os.fsencode("\0".join(names))).digest()[:16])
