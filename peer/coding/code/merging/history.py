"""Find the changes of tasks in the history of a commit of the user (MORN-2).

A task's commit *arrives* with a commit that has its trailer and leaves none of its files out.
Without a trailer, as after a squash, it arrives with the first or the last commit that edits its
files, if applying it there would change nothing.

As in git, an arrival counts for as long as it is in the history, even after an edit or a revert.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress

from peer.coding.code.git.task_commits import count_landings
from peer.coding.tasks.git.command import Git, quote_path
from peer.coding.tasks.git.merge_trees import merge_trees
from peer.coding.tasks.git.message_text import TRAILER
from peer.coding.tasks.git.objects import list_changes
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.lifecycle.merge_records import MergeRecord, load_merge_record
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.transfer.artifacts import unpack_received
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import SomaError

_MAX_PATHSPECS = 100  # Windows limits the length of a command line.
# `git merge --squash` indents the messages that it combines.
_TRAILER_LINE = re.compile(rf"^[ \t]*{TRAILER}: ([a-z2-7]{{26}})[ \t\r]*$", re.MULTILINE)


def parse_trailers(message: str) -> list[str]:
    """Return the task IDs that the `Peer-Task` lines of commit messages name."""
    return _TRAILER_LINE.findall(message)


def compare_tasks(
    peer: LocalPeer, repository: UserRepository, head: str, tasks: Sequence[Task]
) -> dict[str, MergeRecord]:
    """Return the records that some tasks have at `head`, by task ID.

    Nothing is stored. A task whose commits are invalid or have not been received is left out.
    """
    records = {}
    for task in tasks:
        record = load_merge_record(peer, task)
        with suppress(SomaError):
            if task.code.landed and (record.head, *record.arrivals) != (head, *task.code.landed):
                unpack_received(peer, task)
                arrivals = _Search(peer, task, repository, head).find_arrivals(record.arrivals)
                record = record._replace(head=head, arrivals=arrivals)
            records[task.id] = record
    return records


class _Search:
    """The search for one task's commits in the history of one commit of the user."""

    def __init__(self, peer: LocalPeer, task: Task, repository: UserRepository, head: str) -> None:
        queue = peer.home[MergeQueueStore].get(task.code.queue)
        self._task = task
        self._repository = repository
        self._head = head
        self._tip = queue.state.tip
        self._mirror = open_mirror(peer, queue)
        # After a rebuild has combined commits, a trailer may stand for only the first.
        self._allows_edits = count_landings(peer, task) <= len(task.code.landed)
        # The mirror of a partial clone lacks the history, so this reads the user's repository.
        self._git = Git.with_user_config(
            repository.git_directory,
            GIT_DIR=repository.git_directory,
            GIT_ALTERNATE_OBJECT_DIRECTORIES=quote_path(self._mirror.objects),
            GIT_LITERAL_PATHSPECS="1",
        )

    def find_arrivals(self, known: Mapping[str, str]) -> dict[str, str]:
        """Return the user's commit that brought each commit of the task, or "" if none did."""
        arrivals: dict[str, str] = {}
        for commit in self._task.code.landed:
            arrival = known.get(commit, "")
            if not (arrival and self._repository.git.is_ancestor(arrival, self._head)):
                arrival = self._find_arrival(commit, [*arrivals.values()])
            arrivals[commit] = arrival
        return arrivals

    def _find_arrival(self, commit: str, used: Sequence[str]) -> str:
        start = self._git.query("merge-base", f"{commit}^", self._head) or f"{commit}^"
        if start == self._head:
            return ""
        return self._find_copy(commit, used) or self._find_squash(commit, start)

    def _find_copy(self, commit: str, used: Sequence[str]) -> str:
        """Return the first commit with the change and a trailer that no earlier commit has used."""
        options = ("--reverse", "--no-commit-header", "--encoding=UTF-8", "--format=%x00%H%n%B")
        revisions = f"{commit}^..{self._head}"
        listing = self._git.run("rev-list", *options, f"--grep={self._task.id}", revisions, "--")
        for copy, _, message in (entry.partition("\n") for entry in listing.split("\0")[1:]):
            has_trailer = parse_trailers(message).count(self._task.id) > used.count(copy)
            if has_trailer and self._contains(
                copy, f"{commit}^", commit, may_differ=self._allows_edits
            ):
                return copy
        return ""

    def _find_squash(self, commit: str, start: str) -> str:
        """Return a commit without a trailer that has this change, or that of the whole queue."""
        git, parent = self._git, f"{commit}^"
        paths = ("--", *self._mirror.list_changed_files(parent, commit)[:_MAX_PATHSPECS])
        unmarked = ("--invert-grep", f"--grep={TRAILER}: ", f"{start}..{self._head}")
        edits = git.run("rev-list", "--reverse", *unmarked, *paths).split()
        for edit in dict.fromkeys([*edits[:1], *edits[-1:]]):
            if git.is_ancestor(commit, self._tip) and self._contains(edit, start, self._tip):
                return edit
            # A change that undoes an unmerged one seems to be present, but is needed after it.
            is_alone = not git.run("rev-list", "-1", f"{start}..{parent}", *paths)
            if is_alone and self._contains(edit, parent, commit):
                return edit
        return ""

    def _contains(self, target: str, old: str, new: str, *, may_differ: bool = False) -> bool:
        """Return whether applying the change from `old` to `new` to `target` changes nothing.

        With `may_differ`, files may conflict if that commit edits them, as an amendment does.
        """
        if not self._mirror.git.resolve_commit(target):
            self._mirror.fetch_from_user(self._repository, target)
        merged = merge_trees(self._mirror, old, target, new)
        conflicts = set(merged.conflicts)
        edits = list_changes(self._git, f"{target}^", target) if may_differ and conflicts else ()
        missing = conflicts.union(self._mirror.list_changed_files(target, merged.tree))
        return missing <= conflicts.intersection(change.path for change in edits)
