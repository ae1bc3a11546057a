"""Keep the user's repository and the stored results in step.

Views and commands of all tasks call these functions, which load git's code only if they have work.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.coding.tasks.storage.merge_queues import MergeQueueStore

if TYPE_CHECKING:
    from peer.coding.tasks.storage.rows import Task
    from peer.home.local_peer import LocalPeer


def refresh_results(peer: LocalPeer, *, may_move: bool = True) -> None:
    """Make the merge state and the `peer/` branches follow git. Cheap if no ref has moved.

    With `may_move`, a repository that is missing may be looked for in the current directory.
    """
    if not peer.home[MergeQueueStore].list_all():
        return
    from peer.coding.code.merging.stamps import has_stale_queue

    if has_stale_queue(peer):
        from peer.coding.code.merging.refresh import refresh_queues

        refresh_queues(peer, may_move=may_move)


def offer_results(peer: LocalPeer, tasks: Sequence[Task]) -> None:
    """Bring the tasks' commits into the user's `peer/` branches, which a worker does only later."""
    for queue_id in {task.code.queue for task in tasks if task.code.landed}:
        from peer.coding.code.merging.peer_branch import update_user_branch

        with suppress(OSError):  # The branch is only a convenience.
            update_user_branch(peer, peer.home[MergeQueueStore].get(queue_id))
