"""A model of a git repository, in which a tree is the set of edits that it contains.

All peers of a run share one object store, so a commit is available wherever its hash is known. Like
git, the model applies an identical edit only once, and reports a conflict if two sides have
changed the same file without seeing each other's change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from hashlib import blake2b
from typing import Literal, NamedTuple

EditKind = Literal["feature", "follow-up", "defect"]


class Edit(NamedTuple):
    """One change to one file.

    Attributes:
        task: The ID of the task that made it, or "" for the user.
        author: Identifies the attempt, or the user's commit.
        kind: An agent writes its task's `feature` if its checkout lacks it, and otherwise may
            add a `follow-up`. A `defect` makes the repository's check fail.
        file: The number of the changed file.
    """

    task: str
    author: str
    kind: EditKind
    file: int


Tree = frozenset[Edit]


class Commit(NamedTuple):
    """A commit with at most one parent. `trailer` is the task ID in its message, or ""."""

    parent: str
    tree: Tree
    trailer: str


class MergeResult(NamedTuple):
    """A merged tree, and the files in which both sides conflict."""

    tree: Tree
    conflicts: tuple[int, ...] = ()


class RepositoryModel:
    """The commits of all peers, and the user's branch.

    Attributes:
        commits: Every commit, by hash.
        head: The latest commit of the user's branch.
    """

    def __init__(self) -> None:
        self.commits: dict[str, Commit] = {}
        self.head = self.create_commit("", frozenset())

    def create_commit(self, parent: str, tree: Tree, trailer: str = "") -> str:
        """Store a commit and return its hash, which is new even if the content is not."""
        commit = blake2b(b"%d" % len(self.commits), digest_size=20).hexdigest()
        self.commits[commit] = Commit(parent, tree, trailer)
        return commit

    def get_tree(self, commit: str) -> Tree:
        """Return the edits that a commit contains."""
        return self.commits[commit].tree

    def iter_history(self, commit: str) -> Iterator[str]:
        """Yield a commit and its ancestors, newest first."""
        while commit:
            yield commit
            commit = self.commits[commit].parent

    def list_range(self, start: str, end: str) -> list[str]:
        """Return the commits of git's range `start..end`, oldest first."""
        excluded = set(self.iter_history(start))
        return [commit for commit in self.iter_history(end) if commit not in excluded][::-1]

    def count_trailers(self, start: str, end: str) -> Counter[str]:
        """Count the commits in the range `start..end` by the task that their trailer names."""
        return Counter(self.commits[commit].trailer for commit in self.list_range(start, end))

    def apply_commit(self, commit: str, tree: Tree) -> MergeResult:
        """Apply the difference between a commit and its parent to a tree."""
        parent, changed, _ = self.commits[commit]
        base = self.get_tree(parent)
        changed_here = {edit.file for edit in tree - base - changed}
        conflicts = {edit.file for edit in changed - base - tree} & changed_here
        return MergeResult((tree - (base - changed)) | (changed - base), tuple(sorted(conflicts)))

    def apply_saved_work(self, task_id: str, saved: str, base: str) -> MergeResult:
        """Apply a task's saved work to a commit, as `saved_work.merge_saved_work` does."""
        history = self.list_range(base, self.commits[saved].parent)
        earlier = [commit for commit in history if self.commits[commit].trailer == task_id]
        result = MergeResult(self.get_tree(base))
        for commit in (*earlier, saved):
            tree, conflicts = self.apply_commit(commit, result.tree)
            result = MergeResult(tree, result.conflicts + conflicts)
        return result


def has_defect(tree: Tree) -> bool:
    """Return whether the repository's check fails on a tree."""
    return any(edit.kind == "defect" for edit in tree)
