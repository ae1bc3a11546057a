"""Show the messages with which tasks are merged, and complete them for a merge (MORN-20).

Each landed commit carries its agent's proposal. Another peer may have written that commit, so its
message is cleaned again here.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from peer.coding.code.git import task_commits
from peer.coding.code.git.message_text import parse_message
from peer.coding.code.merging.message_hook import HookRejectedError, run_message_hook
from peer.coding.code.merging.unmerged import TaskCommit, UserBranch
from peer.coding.tasks.git import saved_work
from peer.coding.tasks.git.message_text import MAX_MESSAGE_BYTES, TRAILER
from peer.coding.tasks.lifecycle.merge_records import recall_landing
from peer.coding.tasks.policy.user_review import list_shown_commits
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.transfer.artifacts import unpack_received
from peer.home.local_peer import LocalPeer
from peer.home.text import JsonModel
from soma_protocol.records import record


@record
class CommitMessage(JsonModel):
    """The message of one commit of a task, before any sign-off and `commit-msg` hook.

    Attributes:
        task: The task's ID.
        index: The commit's position in the task, from 0. Most tasks have only one commit.
        text: The message without the trailer `Peer-Task`. Escape it before displaying it.
    """

    task: str
    index: int
    text: str


def list_commit_messages(peer: LocalPeer, task: Task) -> list[CommitMessage]:
    """Return the messages of an own task's commits, unless it is merged or changes nothing.

    Raises:
        SomaError: The commits have not arrived.
    """
    if task.code.queue is None or task.is_foreign or task.is_merged:
        return []
    task = recall_landing(unpack_received(peer, task))
    has_result = task.state == "review" and task.result_metadata.changed
    commits = list_shown_commits(task) if has_result else task.code.landed
    return [_load_message(peer, task, index) for index in range(len(commits))]


def is_reworded(branch: UserBranch, task: Task, reviewed: Sequence[str]) -> bool:
    """Return whether a task's messages have gained a line since the user reviewed some commits.

    Work that was reviewed before it landed has no message in its commit, and is not compared.
    """
    if not reviewed:
        return False
    before, after = (
        branch.mirror.git.run("log", "--no-walk", "--format=%B", *commits, "--").split("\n")
        for commits in (reviewed, task.code.landed)
    )
    had_landed = before.count(f"{TRAILER}: {task.id}") >= len(reviewed)
    return had_landed and not set(after) <= set(before)


def prepare_commits(
    peer: LocalPeer,
    branch: UserBranch,
    commits: Sequence[TaskCommit],
    log: Callable[[str], None],
    *,
    verify: bool,
    screen: Callable[[Task, str], str] = lambda task, text: text,
) -> list[tuple[str, str]]:
    """Copy replayed commits to the user's repository, and return their trees and final messages.

    Args:
        peer: The local peer.
        branch: The user's branch.
        commits: The result of its `replay_commits`.
        log: Receives progress messages.
        verify: Whether to run the `commit-msg` hook.
        screen: Rewrites each message.

    Raises:
        SomaError: The hook refused a message, or cannot run.
    """
    repository = branch.repository
    signoff = repository.user_git.read_setting("format.signOff", "bool") == "true"
    trailers = ["Signed-off-by: {} <{}>".format(*repository.read_identity())] if signoff else []
    texts = []
    for task, _, commit in commits:
        message = _load_message(peer, task, task.code.landed.index(branch.originals[commit]))
        text = screen(task, message.text)
        texts.append(parse_message(text).add_trailers(trailers).format(task.id))
    if verify:
        tasks = [step.task for step in commits]
        rewritten = zip(tasks, run_message_hook(peer, branch, tasks, texts, log), strict=True)
        texts = [_accept_hook_text(peer, task, text) for task, text in rewritten]
    repository.git.fetch(branch.mirror.path, commits[-1].commit)
    pairs = zip(commits, texts, strict=True)
    return [(f"{step.commit}^{{tree}}", f"{text}\n") for step, text in pairs]


def _load_message(peer: LocalPeer, task: Task, index: int) -> CommitMessage:
    queue = peer.home[MergeQueueStore].get(task.code.queue)
    mirror = open_mirror(peer, queue)
    if index < len(task.code.landed):
        message = task_commits.read_message(peer, mirror, task, task.code.landed[index])
    else:
        message = task_commits.propose_message(peer, mirror, task, queue.state.tip)
    return CommitMessage(task.id, index, message.format())


def _accept_hook_text(peer: LocalPeer, task: Task, text: str) -> str:
    message = parse_message(text)
    is_valid = message.prose and len(text.encode(errors="replace")) <= MAX_MESSAGE_BYTES
    if not is_valid or saved_work.find_message_secret(peer, message.format(), task):
        raise HookRejectedError(
            f"after the commit-msg hook, the message of task {task.id[:8]} is empty, is too long "
            "or has a secret, so the branch is unchanged",
            "correct the hook, or merge again with --no-verify to skip it",
        )
    return message.format(task.id)
