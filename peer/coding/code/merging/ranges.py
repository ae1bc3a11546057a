"""Combine the commits of tasks into the fewest ranges that still show their whole change."""

from __future__ import annotations

from collections.abc import Sequence

from peer.coding.code.merging.unmerged import TaskCommit
from peer.coding.tasks.git.merge_trees import merge_trees
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.home.local_peer import LocalPeer

Range = tuple[str, str]  # A commit, and the commit or tree to compare with it.


def list_ranges(peer: LocalPeer, mirror: TaskMirror, commits: Sequence[TaskCommit]) -> list[Range]:
    """Combine the changes of some commits as far as possible, leaving out any between them."""
    if not commits:
        return []
    if len(commits) > 1 and any(step.task.coordinator for step in commits):
        return _list_untrusted_ranges(peer, mirror, commits)
    ranges = [(commits[0].parent, commits[0].commit)]
    for _, parent, commit in commits[1:]:
        base, tip = ranges[-1]
        if tip == parent:
            ranges[-1] = (base, commit)
        elif (merged := merge_trees(mirror, parent, tip, commit)).conflicts:
            ranges.append((parent, commit))
        else:
            ranges[-1] = (base, mirror.git.create_commit(merged.tree, [tip], peer.address, "Diff"))
    return ranges


def _list_untrusted_ranges(
    peer: LocalPeer, mirror: TaskMirror, commits: Sequence[TaskCommit]
) -> list[Range]:
    """Combine another coordinator's commits only if they start from the user's files (MORN-4).

    On a parent of that coordinator's choice, two changes can cancel out that would not do so on
    the user's branch.
    """
    separate = [(step.parent, step.commit) for step in commits]
    origin = peer.home[MergeQueueStore].find_submitted_state(commits[0].task.code.queue)
    if origin is None or not mirror.git.resolve_commit(origin.root):
        return separate
    tip = origin.root
    for parent, commit in separate:
        paths = set(mirror.list_changed_files(parent, commit))
        merged = merge_trees(mirror, parent, tip, commit)
        if merged.conflicts or paths.intersection(mirror.list_changed_files(tip, parent)):
            return separate
        tip = merged.tree
    return [(origin.root, tip)]
