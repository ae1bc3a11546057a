"""Copy a task's result out of the home: commits to a git branch, files to a directory.

An existing file or branch is never overwritten, and files that need acceptance are held back.
"""

from __future__ import annotations

import os
import shutil

from peer.coding.code.merging.gate import list_gated_files, require_acceptance
from peer.coding.code.merging.unmerged import read_commit
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.user_repository import UserRepository, name_branch
from peer.coding.tasks.policy.user_review import list_shown_commits
from peer.coding.tasks.repository.locations import locate_repository
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import RESULT_DIR, get_task_dir
from peer.coding.tasks.transfer.artifacts import unpack_received
from peer.coding.tasks.views.tasks import require_visible_task
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import expand_user_path
from peer.home.text import JsonModel
from peer.trust.governance.secret_screening import refuse_closed_path
from soma_protocol.errors import HomeError, HumanNeededError, NotFoundError, UsageError
from soma_protocol.records import record


@record
class FetchResult(JsonModel):
    """The locations to which a task's commits and files were copied.

    Attributes:
        task: The task's ID.
        repo: The repository that has the branch, or empty if the task has no commits.
        branch: The name of that branch, or empty.
        files: The paths of the copied files.
    """

    task: str
    repo: str
    branch: str
    files: tuple[str, ...]


def fetch_result(peer: LocalPeer, prefix: str, into: str | None, branch: str | None) -> FetchResult:
    """Copy a task's result files to a directory and its commits to a branch.

    Args:
        peer: The local peer.
        prefix: The task's ID or a unique prefix of it.
        into: The target directory and repository. By default, files go to the current directory and
            commits to the task's repository.
        branch: The branch name. The default is `peer/ID`.

    Raises:
        NotFoundError: The task has produced neither files nor commits.
        UsageError: A target file or branch already exists.
        HumanNeededError: The result, or a commit below it, has a file that needs acceptance.
    """
    task = unpack_received(peer, peer.home[TaskStore].get(prefix))
    require_visible_task(peer, task)
    metadata = task.result_metadata
    names = [os.path.basename(name) for name in metadata.files]
    repo = task.options.repo
    folder = os.path.abspath(expand_user_path(into or "."))
    refuse_closed_path(folder, peer)
    if branch and not repo:
        raise UsageError(f"task {task.id[:8]} has no branch; remove --branch")
    commit = task.code.saved or next(reversed(task.code.landed), None)
    if commit is None and not names and metadata.changed is None:
        raise NotFoundError(f"task {task.id[:8]} has not produced any files or commits yet")
    if not names and (commit is None or metadata.changed == ()):
        raise NotFoundError(f"task {task.id[:8]} changed nothing in its repository")
    if task.options.uncommitted and not branch:
        if commit is not None and metadata.changed != ():
            raise UsageError(
                f"a branch of task {task.id[:8]} would have your uncommitted changes as a commit; "
                f"use `peer task merge {task.id[:8]}`, or create it anyway with --branch NAME"
            )
        commit = None
    results = os.path.join(get_task_dir(peer, task.id), RESULT_DIR)
    copies = [(os.path.join(results, name), os.path.join(folder, name)) for name in names]
    for _, target in copies:
        if os.path.lexists(target):
            raise UsageError(f"{target} already exists; choose another directory with --into")
    target_repo = ""
    target_branch = ""
    if commit is None:
        require_acceptance(peer, [task], is_side_branch=True)
    else:
        queue = peer.home[MergeQueueStore].get(task.code.queue)
        mirror = open_mirror(peer, queue)
        # Another peer's task has no repository of this user, so the default is the current one.
        target_repo = folder if into or task.is_foreign else locate_repository(peer, queue).path
        target_branch = branch or name_branch(task.id)
        repository = UserRepository(target_repo)
        _check_history(peer, task, commit, repository)
        repository.create_branch(mirror.path, commit, target_branch, may_advance=not branch)
    for source, target in copies:
        try:
            with open(source, "rb") as source_file, open(target, "xb") as target_file:
                shutil.copyfileobj(source_file, target_file)
        except OSError as error:
            raise HomeError(f"cannot write {target} ({error.strerror})") from error
    return FetchResult(task.id, target_repo, target_branch, tuple(target for _, target in copies))


def _check_history(peer: LocalPeer, task: Task, tip: str, repository: UserRepository) -> None:
    """Pass a task's commit through the gate, with the unmerged commits on which it builds."""
    queue = peer.home[MergeQueueStore].get(task.code.queue)
    mirror = open_mirror(peer, queue)
    root = (peer.home[MergeQueueStore].find_submitted_state(queue.id) or queue.state).root
    members = [*peer.home[TaskStore].list_by_queue(queue.id, include_archived=True), task]
    owners = {commit: member for member in members for commit in list_shown_commits(member)}
    history = mirror.git.run("rev-list", tip, f"^{root}", "--").split()
    tasks = [task, *(owners[commit] for commit in history if commit in owners)]
    require_acceptance(peer, list(dict.fromkeys(tasks)), is_side_branch=True)
    for commit in history:
        if commit in owners or repository.git.resolve_commit(commit):
            continue
        if findings := list_gated_files(peer, read_commit(mirror, task, commit)):
            raise HumanNeededError(
                f"task {task.id[:8]} builds on withdrawn changes to "
                f"{format_paths([finding.path for finding in findings])}",
                f"read its own change with `peer task diff {task.id[:8]}`",
            )
