"""Apply a task's saved work to a commit of the integration branch, and describe its commits.

Saved work is one commit whose only parent is the base on which it was done. The merge queue and the
agent's workspace both apply it in the same way, so an agent sees exactly the conflict that stopped
its result.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.core.local_peer import LocalPeer
from peer.core.text import one_line
from peer.git.command import split_paths
from peer.git.merge_trees import MergeResult, merge_trees
from peer.git.mirror import TaskMirror
from peer.storage.tasks.rows import ResultMetadata, Task
from soma_protocol.records import record, replace
from soma_protocol.task_messages import ChangeStat
from soma_protocol.task_records import MAX_LANDED_COMMITS

TRAILER = "Peer-Task"  # In a commit message, it names the commit's task.
MAX_LISTED_FILES = 500
_MAX_SUBJECT_CHARS = 70


@record
class ChangeSummary:
    """The paths that some commits change, and their numbers of added and removed lines."""

    paths: tuple[str, ...]
    insertions: int
    deletions: int


def merge_saved_work(
    mirror: TaskMirror, task: Task, saved: str, base: str, root: str
) -> MergeResult:
    """Apply a task's work to a commit.

    After a rebuild, the history of `saved` can hold earlier commits of the task that `base` lacks.
    They are applied first.

    Args:
        mirror: The repository that has the commits.
        task: The task.
        saved: Its saved work.
        base: The commit to apply it to.
        root: The user's commit, whose `.gitattributes` apply.
    """
    parent, tree = mirror.git.run("rev-parse", f"{saved}^", f"{saved}^{{tree}}").split()
    if parent == base:
        return MergeResult(tree)
    tree = base
    conflicts: list[str] = []
    for commit in (*_list_task_commits(mirror, task, f"{base}..{parent}"), saved):
        result = merge_trees(mirror, f"{commit}^", tree, commit, attributes_from=root)
        tree = result.tree
        conflicts += result.conflicts
    return MergeResult(tree, tuple(dict.fromkeys(conflicts)))


def is_merged_by_user(mirror: TaskMirror, task: Task, saved: str, root: str, landings: int) -> bool:
    """Return whether the user's commit has a task's former commits, or copies of all of them.

    `landings` is the result of `count_landings`.
    """
    missing = _list_task_commits(mirror, task, f"{root}..{saved}")
    if len(_list_task_commits(mirror, task, f"{saved}..{root}")) < len(missing):
        return False
    is_combined = 0 < len(missing) < landings
    return not is_combined or has_merged_change(mirror, task, missing[-1], root)


def count_landings(peer: LocalPeer, task: Task) -> int:
    """Count a task's attempts that have landed.

    If the task has fewer commits than that, a rebuild may have combined several into one. A trailer
    on the user's branch may then stand for only a part of that commit.
    """
    return sum(attempt.outcome == "landed" for attempt in peer.home.tasks.list_attempts(task))


def has_merged_change(mirror: TaskMirror, task: Task, commit: str, head: str) -> bool:
    """Return whether the last commit with a task's trailer in `head` has all of a commit's change.

    Later commits are ignored, because the user may have edited the same lines since.
    """
    for merged in _list_task_commits(mirror, task, head)[-1:]:
        result = merge_trees(mirror, f"{commit}^", merged, commit)
        return not result.conflicts and result.tree == mirror.git.resolve_tree(merged)
    return False


def has_task_commit(mirror: TaskMirror, task: Task, commit: str) -> bool:
    """Return whether a commit or any of its ancestors has a task's trailer."""
    return bool(_list_task_commits(mirror, task, commit))


def format_commit_message(task: Task) -> str:
    """Return the message of a task's commit on the integration branch."""
    subject = one_line(task.text, _MAX_SUBJECT_CHARS).replace(f"{TRAILER}:", TRAILER)
    return f"{subject}\n\n{_format_trailer(task)}"


def summarize_changes(mirror: TaskMirror, commits: Sequence[str]) -> ChangeSummary:
    """Add up the changes of some commits. Binary files count as no lines."""
    paths = set()
    insertions = 0
    deletions = 0
    for commit in commits:
        options = ("-r", "-z", "--numstat", "--no-renames")
        for entry in split_paths(mirror.git.run("diff-tree", *options, f"{commit}^", commit)):
            added, removed, path = entry.split("\t", 2)
            paths.add(path)
            insertions += 0 if added == "-" else int(added)
            deletions += 0 if removed == "-" else int(removed)
    return ChangeSummary(tuple(sorted(paths)), insertions, deletions)


def add_changes(metadata: ResultMetadata, summary: ChangeSummary) -> ResultMetadata:
    """Return a task's result metadata with the paths and the size of its change."""
    stat = ChangeStat(
        files=len(summary.paths), insertions=summary.insertions, deletions=summary.deletions
    )
    return replace(metadata, changed=limit_file_list(summary.paths), stat=stat)


def limit_file_list(paths: Sequence[str]) -> tuple[str, ...]:
    """Truncate a list of file names, ending it with the number of omitted names."""
    excess = len(paths) - MAX_LISTED_FILES
    return (*paths[:MAX_LISTED_FILES], f"… and {excess} more") if excess > 0 else tuple(paths)


def _format_trailer(task: Task) -> str:
    return f"{TRAILER}: {task.id}"


def _list_task_commits(mirror: TaskMirror, task: Task, revisions: str) -> list[str]:
    """Return the commits in a range that landed for a task, oldest first."""
    options = ("--reverse", "--no-merges", f"--max-count={MAX_LANDED_COMMITS}")
    pattern = f"--grep=^ *{_format_trailer(task)}$"
    return mirror.git.run("rev-list", *options, pattern, revisions).split()
