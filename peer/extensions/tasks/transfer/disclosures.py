"""Record the code and secrets that each peer has received, for `peer member revoke` to list.

The record outlives the tasks, which retention deletes. It holds only names, and errs towards
listing: an entry is made when the content is packed, or when a coordinator names a worker.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable
from typing import NamedTuple

from peer.extensions.tasks.state_keys import SENT_NOTIFICATION_TARGETS, SENT_REPOSITORIES
from peer.extensions.tasks.storage.merge_queues import MergeQueue
from peer.extensions.tasks.storage.rows import Task
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import Home

_MAX_RECIPIENTS = 2_000  # A coordinator can invent the names of workers.
_MAX_NAMES = 500  # Of repositories per recipient, and of copied files per repository.


class Disclosures(NamedTuple):
    """The private data that a peer has received.

    Attributes:
        repositories: The copied files and directories, by the path or name of their repository.
        has_notification_targets: Whether it has received notification URLs or a bot's token.
    """

    repositories: dict[str, list[str]]
    has_notification_targets: bool


def record_repository(
    peer: LocalPeer, task: Task, queue: MergeQueue | None, recipient: str
) -> None:
    """Record that the peer with a full address gets a task's repository, if it has one."""
    if queue is None or recipient in (peer.address, queue.submitter):
        return
    label = queue.path.removesuffix(".git").rstrip("/\\")
    if not label:
        label = f"{queue.state.project or 'a repository'} of {queue.submitter}"
    files = queue.state.config.copy if task.options.send_copies else ()
    _store_entry(peer.home, recipient, label, files)


def _store_entry(home: Home, recipient: str, label: str, files: Collection[str]) -> None:
    family = SENT_REPOSITORIES
    with home.db.atomic(durable=False):
        repositories = _load_repositories(home, recipient)
        if not repositories and len(home.state.list_suffixes(family)) >= _MAX_RECIPIENTS:
            return
        if label in repositories or len(repositories) < _MAX_NAMES:
            repositories[label] = sorted({*repositories.get(label, ()), *files})[:_MAX_NAMES]
            home.state.put(family[recipient], json.dumps(repositories))


def _load_repositories(home: Home, recipient: str) -> dict[str, list[str]]:
    return dict(json.loads(home.state.get(SENT_REPOSITORIES[recipient]) or "{}"))


def collect_disclosures(homes: Iterable[Home], recipient: str) -> Disclosures:
    """Combine the records of several local peers about the peer with a full address."""
    repositories: dict[str, list[str]] = {}
    has_targets = False
    for home in homes:
        has_targets |= home.state.has(SENT_NOTIFICATION_TARGETS[recipient])
        for label, files in _load_repositories(home, recipient).items():
            repositories[label] = sorted({*repositories.get(label, ()), *files})
    return Disclosures(dict(sorted(repositories.items())), has_targets)
