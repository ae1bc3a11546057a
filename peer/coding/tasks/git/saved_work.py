"""Apply a task's saved work to a commit of the integration branch.

Saved work is one commit whose only parent is the base on which it was done. The merge queue and the
agent's workspace both apply it in the same way, so an agent sees exactly the conflict that stopped
its result.
"""

from __future__ import annotations

from peer.coding.tasks.git.merge_trees import MergeResult, merge_trees
from peer.coding.tasks.git.message_text import TRAILER, remove_invisible
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.wire.task_records import MAX_LANDED_COMMITS
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import SomaError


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
    for commit in (*list_task_commits(mirror, task, f"{base}..{parent}"), saved):
        result = merge_trees(mirror, f"{commit}^", tree, commit, attributes_from=root)
        tree = result.tree
        conflicts += result.conflicts
    return MergeResult(tree, tuple(dict.fromkeys(conflicts)))


def detach_saved_work(
    mirror: TaskMirror, task: Task, saved: str, root: str, author: str
) -> tuple[str, str]:
    """Rewrite a task's work so that it needs no commit of an integration branch.

    Returns:
        A commit whose difference from its parent is all of the task's work, and its grandparent,
        which is `root` or an ancestor of it.

    Raises:
        SomaError: The task's commits cannot be combined without those of other tasks.
    """
    git = mirror.git
    first = next(iter(list_task_commits(mirror, task, f"{root}..{saved}")), saved)
    base = git.run("rev-parse", f"{first}^").strip()
    result = merge_saved_work(mirror, task, saved, base, root)
    if result.conflicts:
        raise SomaError("its commits depend on those of other tasks")
    shared = git.run("merge-base", root, base).strip()
    parent = git.create_commit(git.resolve_tree(base), [shared], author, "Restore the base")
    return git.create_commit(result.tree, [parent], author, "Save work"), shared


def find_message_secret(peer: LocalPeer, text: str, task: Task) -> str | None:
    """Return a description of a secret in a text about a task, even if invisible text splits it."""
    return open_detector(peer, task).find(remove_invisible(text))


def list_task_commits(mirror: TaskMirror, task: Task, revisions: str) -> list[str]:
    """Return the commits in a range that landed for a task, oldest first."""
    options = ("--reverse", "--no-merges", f"--max-count={MAX_LANDED_COMMITS}")
    pattern = f"--grep=^ *{TRAILER}: {task.id}$"
    return mirror.git.run("rev-list", *options, pattern, revisions).split()
