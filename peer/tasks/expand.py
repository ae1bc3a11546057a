"""Fill in the submodules and Git LFS files of a new checkout from the user's repository."""

from __future__ import annotations

from peer.core.context import Context
from peer.storage.merge_queues import MergeQueue


def expand_checkout(peer: Context, queue: MergeQueue, commit: str, directory: str) -> None:
    """Add the content of submodules and Git LFS files to a checkout, if this machine has it.

    Args:
        peer: The local peer.
        queue: The merge queue, whose mirror has the commit.
        commit: The commit that was checked out.
        directory: The new checkout. No agent, setup or check may have run in it yet.
    """
