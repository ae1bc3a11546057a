"""Name the private repository of a merge queue."""

from __future__ import annotations

import hashlib
import os

from peer.coding.tasks.storage.merge_queues import MergeQueue
from soma_protocol import canonical


def name_mirror(queue: MergeQueue) -> str:
    """Return the directory name of the private repository that holds a merge queue's commits."""
    origin = (queue.coordinator, queue.submitter) if queue.submitter else ()
    return f"{hash_names(*origin, queue.state.repository)}.git"


def hash_names(*names: str) -> str:
    """Return an identifier for a sequence of names that is safe as a file name."""
    return canonical.encode_base32(hashlib.sha256(os.fsencode("\0".join(names))).digest()[:16])


def name_trial_queue(address: str, repository_id: str) -> str:
    """Return the id of the merge queue that a blocked `peer task init` leaves at a full address."""
    # No branch can have this name, so no task joins the queue.
    return hash_names(address, address, repository_id, "task init")
