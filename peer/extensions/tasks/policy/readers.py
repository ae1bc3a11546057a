"""Find the other peers that can read what a task's agent writes."""

from __future__ import annotations

from peer.extensions.tasks.policy.provenance import list_involved_peers
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.local_peer import LocalPeer


def list_readers(peer: LocalPeer, task: Task) -> set[str]:
    """Return the full addresses of the other peers that may get to see a task's result.

    These are the submitter and earlier workers. A subtask inherits the readers of its ancestors,
    because their agents read its result.
    """
    ancestry = peer.home[TaskStore].list_ancestry(task)
    return {address for ancestor in ancestry for address in list_involved_peers(peer, ancestor)}
