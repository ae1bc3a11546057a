"""Create the commits that bring a pull request's branch up to date with its tasks.

The tasks are always replayed and checked as a whole, on a commit of the base branch, so nothing on
the request's branch can choose a command. The branch then gets the difference between that replay
and the one that it already has. This keeps other people's commits, and adds nothing if repeated.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from peer.coding.code.git.task_commits import FOLLOW_UP
from peer.coding.code.merging.commit_message import prepare_commits
from peer.coding.code.merging.errors import MergeError
from peer.coding.code.merging.recheck import Replay
from peer.coding.code.merging.unmerged import Log, TaskCommit
from peer.coding.forge.clients.text import screen_outgoing
from peer.coding.forge.storage.pull_requests import PullRequestRow
from peer.coding.tasks.git.merge_trees import merge_trees
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_secrets import list_task_directories
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector


class BranchConflictError(MergeError):
    """The tasks' new work conflicts with commits that people have added to the pull request."""


def create_commits(
    peer: LocalPeer,
    replay: Replay,
    row: PullRequestRow,
    head: str,
    *,
    verify: bool,
    token: str,
    log: Log,
) -> str:
    """Create the missing commits in the user's repository, and return the commit to push.

    Args:
        peer: The local peer.
        replay: All work of the tasks on the base branch. It has at least one commit.
        row: The pull request as of the last push.
        head: The current commit of its branch, or "" if the remote lacks that branch.
        verify: Whether to run the `commit-msg` hook.
        token: The forge's token, which no message may contain.
        log: Receives progress messages.

    Raises:
        BranchConflictError: The work cannot be combined with `head`.
        SomaError: A message was refused.
    """
    base = replay.branch
    repository = base.repository
    is_merge = bool(head) and repository.git.query("merge-base", base.head, head) != base.head
    steps = _list_updates(replay, row, head, is_merge=is_merge) if head else replay.commits
    if not steps:
        return head
    layout = ("--no-show-signature", "--encoding=UTF-8", "--format=%s")
    subjects = repository.git.run("log", *layout, f"{base.head}..{head}", "--") if head else ""
    screen = partial(_screen_message, peer, token, subjects.split("\n"))
    changes = prepare_commits(peer, base, steps, log, verify=verify, screen=screen)
    return repository.create_user_commits(head or base.head, changes, base.head if is_merge else "")


def _screen_message(
    peer: LocalPeer, token: str, pushed_subjects: Sequence[str], task: Task, text: str
) -> str:
    """Return a message that is fit for the forge, marked if it repeats a pushed subject."""
    is_user_text = not (task.origin.by_agent or task.origin.forge)
    detector = SecretDetector(peer, list_task_directories(peer, task), values=[token])
    screened = screen_outgoing(text, detector, user_text=task.text if is_user_text else "")
    subject, separator, body = (screened.strip() or "Apply the result of a task").partition("\n")
    if subject in pushed_subjects:
        subject = subject.removesuffix(FOLLOW_UP) + FOLLOW_UP
    return subject + separator + body


def _list_updates(
    replay: Replay, row: PullRequestRow, head: str, *, is_merge: bool
) -> list[TaskCommit]:
    """Return one commit on `head` with all corrections, or none if nothing would change."""
    base = replay.branch
    git = base.mirror.git
    for commit in (head, row.work):
        if not git.resolve_commit(commit):
            base.mirror.fetch_from_user(base.repository, commit)
    task, _, work = replay.commits[-1]
    merged = merge_trees(base.mirror, row.work, head, work, attributes_from=base.head)
    # Git follows renames, which could take a change to a file that the gate has not seen.
    changed = set(base.mirror.list_changed_files(head, merged.tree))
    if paths := merged.conflicts or changed - {*base.mirror.list_changed_files(row.work, work)}:
        raise BranchConflictError(
            f"task {task.id[:8]} conflicts with other commits on {row.branch} in "
            f"{format_paths(paths)}, so nothing was pushed",
            f"get its work with `peer task fetch {task.id[:8]}`, and combine the two by hand",
        )
    update = git.create_commit(merged.tree, [head], "peer", "Update")
    base.originals[update] = base.originals[work]
    return [TaskCommit(task, head, update)] if changed or is_merge else []
