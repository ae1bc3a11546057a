"""Describe the commits of a task: their messages, their size, and whether they are merged."""

from __future__ import annotations

from collections.abc import Sequence

from peer.coding.code.git.message_text import Message, compose_message
from peer.coding.tasks.git.command import split_paths
from peer.coding.tasks.git.merge_trees import merge_trees
from peer.coding.tasks.git.message_text import MAX_MESSAGE_BYTES, remove_invisible
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.git.saved_work import list_task_commits
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.wire.task_messages import ChangeStat
from peer.home.local_peer import LocalPeer
from soma_protocol.records import record, replace

MAX_LISTED_FILES = 500
FOLLOW_UP = " (follow-up)"


@record
class ChangeSummary:
    """The paths that some commits change, and their numbers of added and removed lines."""

    paths: tuple[str, ...]
    insertions: int
    deletions: int


def list_merged_commits(mirror: TaskMirror, task: Task, saved: str, root: str) -> list[str]:
    """Return a task's former commits if the user's commit has them or full copies, else none."""
    missing = list_task_commits(mirror, task, f"{root}..{saved}")
    if not missing:
        return list_task_commits(mirror, task, saved) or [saved]
    if len(list_task_commits(mirror, task, f"{saved}..{root}")) < len(missing):
        return []
    return missing if _has_merged_change(mirror, task, missing[-1], root) else []


def count_landings(peer: LocalPeer, task: Task) -> int:
    """Count a task's attempts that have landed.

    If the task has fewer commits than that, a rebuild may have combined several into one. A trailer
    on the user's branch may then stand for only a part of that commit.
    """
    return sum(attempt.outcome == "landed" for attempt in peer.home[TaskStore].list_attempts(task))


def _has_merged_change(mirror: TaskMirror, task: Task, commit: str, head: str) -> bool:
    """Return whether the last commit with a task's trailer in `head` has all of a commit's change.

    Later commits are ignored, because the user may have edited the same lines since.
    """
    for merged in list_task_commits(mirror, task, head)[-1:]:
        result = merge_trees(mirror, f"{commit}^", merged, commit)
        return not result.conflicts and result.tree == mirror.git.resolve_tree(merged)
    return False


def has_task_commit(mirror: TaskMirror, task: Task, commit: str) -> bool:
    """Return whether a commit or any of its ancestors has a task's trailer."""
    return bool(list_task_commits(mirror, task, commit))


def propose_message(peer: LocalPeer, mirror: TaskMirror, task: Task, tip: str) -> Message:
    """Return the message with which a task's saved work lands on `tip`.

    If a rebuild combines several commits, the first gives the subject and the others follow in the
    body. A further commit without a proposal of its own is marked as a follow-up.
    """
    saved = task.code.saved
    former = list_task_commits(mirror, task, f"{tip}..{saved}") if saved else []
    parts = [read_message(peer, mirror, task, commit) for commit in former]
    if saved not in former:
        parts.append(clean_message(peer, task, task.result_metadata.commit_message or ""))
    prose = "\n\n".join(
        dict.fromkeys(
            [parts[0].prose, *(part.prose for part in parts if not part.prose.endswith(FOLLOW_UP))]
        )
    )
    if any(read_message(peer, mirror, task, commit).prose == prose for commit in task.code.landed):
        prose = prose.partition("\n")[0] + FOLLOW_UP
    message = Message(prose).add_trailers(line for part in parts for line in part.trailers)
    return clean_message(peer, task, message.format())


def read_message(peer: LocalPeer, mirror: TaskMirror, task: Task, commit: str) -> Message:
    """Return the cleaned message of a task's commit, which another peer may have written."""
    return clean_message(peer, task, mirror.git.run("log", "-1", "--format=%B", commit, "--"))


def clean_message(peer: LocalPeer, task: Task, proposal: str) -> Message:
    """Return a message made of an untrusted proposal, or of the task's text if that is empty."""
    mask = open_detector(peer, task).mask
    return compose_message(
        mask(remove_invisible(proposal[:MAX_MESSAGE_BYTES])),
        mask(remove_invisible(task.text)),
        is_user_text=not (task.origin.by_agent or task.origin.is_from_issue),
    )


def is_clean_message(peer: LocalPeer, task: Task, text: str) -> bool:
    """Return whether cleaning would keep every line of the message of a task's commit."""
    cleaned = clean_message(peer, task, text).format(task.id)
    return set(text.split("\n")) <= set(cleaned.split("\n"))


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
