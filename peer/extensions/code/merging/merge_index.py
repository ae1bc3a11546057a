"""Select the archived tasks whose merge state a change of the user's branches can affect.

For each branch, the index has a commit, and the files of the tasks that were merged and not
reverted there. Such a task needs another comparison only if the branch loses the commit that
brought it, or loses or gains a commit that edits one of its files. New commits of other tasks do
not count, because a later task may undo a change freely.

The index is only a cache: a task that it lacks is always compared.
"""

from __future__ import annotations

import json
from contextlib import suppress

from peer.extensions.code.git.containment import read_changes
from peer.extensions.code.merging.history import parse_trailers
from peer.extensions.engines.git.command import Git, split_paths
from peer.extensions.tasks.git.user_repository import UserRepository
from peer.extensions.tasks.lifecycle.merge_records import get_target, load_merge_record
from peer.extensions.tasks.repository.repositories import open_mirror
from peer.extensions.tasks.state_keys import MERGE_INDEX
from peer.extensions.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol.errors import SomaError

_Entries = dict[str, list[str]]  # By task ID: the commits that brought it, and its paths.


class MergeIndex:
    """The index of one merge queue during a refresh."""

    def __init__(
        self, peer: LocalPeer, queue: MergeQueue, repository: UserRepository | None, refs: str
    ) -> None:
        """Take the entries that still hold at `refs`, the output of `git show-ref`."""
        self._peer = peer
        self._queue = queue
        lines = (line.partition(" refs/heads/") for line in refs.split("\n"))
        self._heads = {branch: commit for commit, _, branch in lines if branch}
        self._branches: dict[str, _Entries] = {}
        archived = set(peer.home[MergeQueueStore].list_archived_ids(queue.id))
        stored = json.loads(peer.home.state.get(MERGE_INDEX[queue.id]) or "{}")
        with peer.home.transaction(durable=False):  # A refresh may fail after changing records.
            peer.home.state.delete(MERGE_INDEX[queue.id])
        for branch, (head, entries) in stored.items():
            if repository is None or branch not in self._heads:
                continue
            with suppress(SomaError):  # Git may have pruned the former head.
                changes = _list_changes(repository.git, head, self._heads[branch])
                self._branches[branch] = {
                    task_id: names
                    for task_id, names in entries.items()
                    if task_id in archived and changes.isdisjoint(names)
                }

    def list_tasks_to_compare(self) -> list[Task]:
        """Return the queue's tasks that have no entry, each after its dependencies."""
        store = self._peer.home[TaskStore]
        archived = self._peer.home[MergeQueueStore].list_archived_ids(self._queue.id)
        ids = set(archived).difference(*self._branches.values())
        tasks = {task.row_id: task for task in map(store.get, ids)}
        tasks |= {task.row_id: task for task in store.list_by_queue(self._queue.id)}
        return [tasks[row_id] for row_id in sorted(tasks)]

    def store(self) -> None:
        """Add the tasks that the comparison has found to be merged, and write the index."""
        peer = self._peer
        tasks = list(filter(self._is_merged_at_head, self.list_tasks_to_compare()))
        commits = [commit for task in tasks for commit in task.code.landed]
        changes = {}
        with suppress(OSError, SomaError):  # The mirror may be damaged.
            changes = read_changes(open_mirror(peer, self._queue).git, commits) if commits else {}
        for task in tasks:
            if all(commit in changes for commit in task.code.landed):
                paths = [path for commit in task.code.landed for path in changes[commit].files]
                entries = self._branches.setdefault(get_target(peer, task), {})
                entries[task.id] = [*load_merge_record(peer, task).arrivals.values(), *paths]
        index = {name: (self._heads[name], entries) for name, entries in self._branches.items()}
        with peer.home.transaction(durable=False):
            peer.home.state.put(MERGE_INDEX[self._queue.id], json.dumps(index))

    def _is_merged_at_head(self, task: Task) -> bool:
        if self._queue.state.partition:  # Its tasks may follow a working tree or a remote branch.
            return False
        record = load_merge_record(self._peer, task)
        head = self._heads.get(get_target(self._peer, task))
        is_current = (record.head, *record.arrivals) == (head, *task.code.landed)
        return task.is_merged and is_current and record.has_arrived and not record.reverted


def _list_changes(git: Git, old: str, new: str) -> set[str]:
    """Return the hashes and paths of a branch's lost commits, and of new ones without a task."""
    if old == new:
        return set()
    layout = ("--left-right", "--no-commit-header", "--encoding=UTF-8", "--format=%x00%m%H%n%B")
    commits = []
    for entry in git.run("rev-list", *layout, f"{old}...{new}", "--").split("\0")[1:]:
        header, _, message = entry.partition("\n")
        if header.startswith("<") or not parse_trailers(message):
            commits.append(header[1:])
    if not commits:
        return set()
    options = ("--stdin", "-r", "-m", "-z", "--root", "--name-only")
    stdin = "".join(f"{commit}\n" for commit in commits)
    return {*commits, *split_paths(git.run("diff-tree", *options, stdin=stdin))}
