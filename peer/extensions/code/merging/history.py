"""Find the changes of a merge queue's tasks in the history of a commit of the user (MORN-2).

A task's commit *arrives* with the first commit of the user that has all of its change. In a squash,
later tasks may have changed the same lines again. A commit with the task's trailer may also differ
in those lines, as after an amendment or a resolved conflict, but may leave no part out.

An arrival counts for as long as it is in the history, so later edits do not matter. If a later
commit undoes the whole change, the task is *reverted* until another commit restores it.

The *forms* of a change are the change itself, and its squashes with later commits of the queue.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from typing import NamedTuple

from peer.extensions.code.git.containment import (
    Change,
    ChangeMatcher,
    Presence,
    limit_pathspecs,
    read_changes,
)
from peer.extensions.engines.git.command import Git, quote_path, split_paths
from peer.extensions.tasks.git.message_text import TRAILER
from peer.extensions.tasks.git.saved_work import count_landings
from peer.extensions.tasks.git.user_repository import UserRepository
from peer.extensions.tasks.lifecycle.merge_records import (
    MergeRecord,
    load_merge_record,
    recall_landing,
)
from peer.extensions.tasks.repository.repositories import open_mirror
from peer.extensions.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.transfer.artifacts import unpack_received
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol.errors import SomaError

# `git merge --squash` indents the messages that it combines.
_TRAILER_LINE = re.compile(rf"^[ \t]*{TRAILER}: ([a-z2-7]{{26}})[ \t\r]*$", re.MULTILINE)
_MAX_LISTED_COMMITS = 10_000  # The latest ones that change a task's files.
_SEARCHED_COMMITS = 100  # At each end of that list.


class _Commit(NamedTuple):
    """A commit in the user's history. `task_ids` has an entry for each of its trailers."""

    id: str
    parent: str
    authored_s: int
    message: str
    task_ids: list[str]


def parse_trailers(message: str) -> list[str]:
    """Return the task IDs that the `Peer-Task` lines of commit messages name."""
    return _TRAILER_LINE.findall(message)


def compare_tasks(
    peer: LocalPeer, repository: UserRepository, head: str, tasks: Sequence[Task]
) -> dict[str, MergeRecord]:
    """Return the records that some tasks of one merge queue have at `head`, by task ID.

    Nothing is stored. A task whose commits are invalid or have not been received is left out.
    """
    records = {}
    history = None
    for task in tasks:
        record = load_merge_record(peer, task)
        if task.code.landed and (record.head, *record.arrivals) != (head, *task.code.landed):
            queue = peer.home[MergeQueueStore].get(task.code.queue)
            history = history or _History(peer, queue, repository, head, tasks)
            if not all(commit in history.changes for commit in task.code.landed):
                continue
            arrivals = {commit: history.find_arrival(commit) for commit in task.code.landed}
            reverted = [commit for commit in arrivals if history.is_reverted(commit, record)]
            record = record._replace(head=head, arrivals=arrivals, reverted=reverted)
        records[task.id] = record
    return records


class _History:
    """The history of one commit of the user, and the commits of one merge queue."""

    def __init__(
        self,
        peer: LocalPeer,
        queue: MergeQueue,
        repository: UserRepository,
        head: str,
        tasks: Sequence[Task],
    ) -> None:
        self._peer = peer
        self._head = head
        mirror = open_mirror(peer, queue)
        # The mirror of a partial clone lacks the history, so this reads the user's repository.
        self._git = Git.with_user_config(
            repository.git_directory,
            GIT_DIR=repository.git_directory,
            GIT_ALTERNATE_OBJECT_DIRECTORIES=quote_path(mirror.objects),
            GIT_LITERAL_PATHSPECS="1",
        )
        self._owners: dict[str, Task] = {}
        # Only the commits of an earlier integration branch can adjoin those of archived tasks.
        is_earlier = any(task.code.is_withdrawn or not task.code.first_revision for task in tasks)
        for task in peer.home[TaskStore].list_by_queue(queue.id, include_archived=is_earlier):
            with suppress(SomaError):
                has_commits = recall_landing(task).code.landed
                verified = recall_landing(unpack_received(peer, task)) if has_commits else task
                self._owners |= dict.fromkeys(verified.code.landed, verified)
        self.changes = read_changes(mirror.git, self._owners)
        self._children = {change.old: change for change in self.changes.values()}
        paths = {path for change in self.changes.values() for path in change.files}
        self._matcher = ChangeMatcher(self._git, paths)
        self._arrivals: dict[str, str] = {}
        self._is_in_history = cache(self._test_ancestry)
        self._changed_since = cache(self._list_changed_paths)

    def find_arrival(self, commit: str) -> str:
        """Return the user's commit that brought the change of a task's commit, or ""."""
        change = self.changes[commit]
        for step in (*reversed(list(self._walk_back(change))), change):
            if step.new not in self._arrivals:
                record = load_merge_record(self._peer, self._owners[step.new])
                known = record.arrivals.get(step.new, "")
                is_valid = known and any(map(self._is_in_history, (record.head, known)))
                self._arrivals[step.new] = known if is_valid else self._search_arrival(step)
        return self._arrivals[commit]

    def is_reverted(self, commit: str, previous: MergeRecord) -> bool:
        """Return whether the user has undone a task's commit. A later task may undo it freely."""
        change = self.changes[commit]
        if not (arrival := self.find_arrival(commit)):
            return False
        is_known = previous.arrivals.get(commit) == arrival and self._is_in_history(previous.head)
        if is_known and self._changed_since(previous.head).isdisjoint(change.files):
            return commit in previous.reverted
        removal = self._find_removal(change, arrival)
        return removal is not None and not removal.task_ids

    def _search_arrival(self, change: Change) -> str:
        if self._head == change.old:
            return ""
        task = self._owners[change.new]
        revisions = [self._head, f"^{change.old}"]
        previous = load_merge_record(self._peer, task)
        if previous.arrivals.get(change.new) == "" and self._is_in_history(previous.head):
            revisions.append(f"^{previous.head}")  # That part has been searched.
        marked = self._list_commits("--fixed-strings", f"--grep={task.id}", *revisions, "--")
        for commit in marked:
            if self._is_copy(commit, change):
                return commit.id
        forms = [form for form in self._list_forms(change) if not self._is_void(form, change)]
        for commit in self._list_commits(*revisions, "--", *limit_pathspecs(change.files)):
            if not self._has_any(commit.id, forms) or self._has_any(commit.parent, forms):
                continue
            # The task may restore a state that the branch had before, and has lost since.
            removal = self._find_removal(change, commit.id)
            is_new = commit.authored_s >= task.added_at // 1_000 and not commit.task_ids
            if removal is None or (is_new and not removal.task_ids):
                return commit.id
        # A squash leaves no trace of a change that only takes back a part of an earlier one.
        for earlier in self._list_earlier(change)[:1]:
            if self._has_any(self._arrivals[earlier.new], forms):
                return self._arrivals[earlier.new]
        return ""

    def _is_copy(self, commit: _Commit, change: Change) -> bool:
        """Return whether a commit has a trailer for a change, and the change or an edit of it."""
        task = self._owners[change.new]
        used = [self._arrivals.get(other) for other in task.code.landed].count(commit.id)
        if commit.task_ids.count(task.id) <= used:
            return False
        if self._has_any(commit.id, self._list_forms(change)):
            return True
        # After a rebuild has combined commits, the trailer may stand for only the first.
        if not commit.parent or count_landings(self._peer, task) > len(task.code.landed):
            return False
        touched = self._matcher.read_change(commit.parent, commit.id, change.files).files
        return len(touched) == len(change.files) and self._matcher.contains(
            commit.id, change, Presence.EDITED
        )

    def _find_removal(self, change: Change, arrival: str) -> _Commit | None:
        """Return the commit since which the branch lacks a change that had arrived, if any."""
        matcher = self._matcher
        forms = self._list_forms(change)
        spans = [
            matcher.read_change(earlier.old, change.new, change.files)
            for earlier in self._list_earlier(change)
        ]
        reversals = [span.reverse() for span in (change, *spans) if span.files]

        def is_present(commit: str) -> bool:
            is_edited = matcher.read_change(arrival, commit, change.files).files
            return not is_edited or self._has_any(commit, forms)

        if is_present(self._head):
            return None
        removal = None
        options = ("--ancestry-path", f"{arrival}..{self._head}", "--")
        for commit in reversed(self._list_commits(*options, *limit_pathspecs(change.files))):
            if is_present(commit.id):
                break
            is_declared = f"This reverts commit {arrival}" in commit.message and not commit.task_ids
            if is_declared or any(
                matcher.contains(commit.id, reversal, Presence.EXACT) for reversal in reversals
            ):
                removal = commit
        return removal

    def _list_forms(self, change: Change) -> list[Change]:
        """Return a change, and its combinations with the later commits that edit its files."""
        forms = [change]
        later = self._children.get(change.new)
        while later:
            if not later.files.keys().isdisjoint(change.files):
                form = self._matcher.read_change(change.old, later.new, change.files)
                if not form.files:
                    form = self._matcher.read_change(change.old, later.new, later.files)
                forms.append(form)
            later = self._children.get(later.new)
        return [form for form in forms if form.files]

    def _is_void(self, form: Change, change: Change) -> bool:
        """Return whether a form of a change undoes, in some file, a commit that has not arrived.

        The branch seems to have such a change, but would need it once that commit is merged.
        """
        return any(
            self._matcher.contains(earlier.old, form._replace(files={path: form.files[path]}))
            for earlier in self._list_earlier(change)
            if not self._arrivals[earlier.new]
            for path in earlier.files.keys() & form.files.keys()
        )

    def _has_any(self, commit: str, forms: Sequence[Change]) -> bool:
        return bool(commit) and any(self._matcher.contains(commit, form) for form in forms)

    def _list_earlier(self, change: Change) -> list[Change]:
        """Return the earlier commits of the queue that edit a change's files, latest first."""
        return [other for other in self._walk_back(change) if other.files.keys() & change.files]

    def _walk_back(self, change: Change) -> Iterator[Change]:
        while change.old in self.changes:
            change = self.changes[change.old]
            yield change

    def _list_commits(self, *arguments: str) -> list[_Commit]:
        """Return the commits that some arguments of `git rev-list` select, oldest first."""
        order = ("--full-history", "--topo-order", "--reverse", f"-{_MAX_LISTED_COMMITS}")
        layout = ("--no-commit-header", "--encoding=UTF-8", "--format=%x00%H 0%at %P%n%B")
        commits = []
        for entry in self._git.run("rev-list", *order, *layout, *arguments).split("\0")[1:]:
            header, _, message = entry.partition("\n")
            commit, authored_s, parent, *_ = header.split(" ")
            commits.append(
                _Commit(commit, parent, int(authored_s), message, parse_trailers(message))
            )
        if len(commits) > 2 * _SEARCHED_COMMITS:  # Treat the middle as a single commit.
            earliest, latest = commits[:_SEARCHED_COMMITS], commits[-_SEARCHED_COMMITS:]
            middle = latest[0]._replace(parent=earliest[-1].id, task_ids=[])
            return [*earliest, middle, *latest]
        return commits

    def _test_ancestry(self, commit: str) -> bool:
        return self._git.query("merge-base", commit, self._head) == commit

    def _list_changed_paths(self, commit: str) -> set[str]:
        options = ("-r", "-z", "--name-only")
        return set(split_paths(self._git.run("diff-tree", *options, commit, self._head)))
