"""Keep the branch `peer/COORDINATOR/TARGET` in the user's repository at a merge queue's tip."""

from __future__ import annotations

from contextlib import suppress
from itertools import takewhile

from peer.coding.code.git.task_commits import is_clean_message
from peer.coding.code.merging.gate import AcceptanceNeededError, require_acceptance
from peer.coding.code.merging.history import parse_trailers
from peer.coding.code.merging.unmerged import list_unmerged_tasks, open_staging
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.git.read_only import check_read_only_paths
from peer.coding.tasks.git.user_repository import UserRepository, name_integration_branch
from peer.coding.tasks.lifecycle.merge_records import list_user_queues
from peer.coding.tasks.policy.acceptance import list_unaccepted_paths
from peer.coding.tasks.repository.locations import locate_repository
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.transfer.artifacts import unpack_queue
from peer.home import lock
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import SomaError

_BRANCH_LOCK = "user-branch.lock"


def update_user_branch(
    peer: LocalPeer, queue: MergeQueue, repository: UserRepository | None = None
) -> bool:
    """Point `peer/COORDINATOR/TARGET` at a queue's tip, or delete it if nothing is unmerged.

    The branch is only a convenience. It is left alone if it is checked out, if the user has
    committed on it, or if the repository is unusable at the moment. The `repository` is located
    unless the caller has it open.

    Returns:
        Whether another call would change nothing.
    """
    if not queue.submitter:
        with suppress(SomaError):
            _publish_branch(
                peer, unpack_queue(peer, queue), repository or locate_repository(peer, queue)
            )
            return True
    return False


def _publish_branch(peer: LocalPeer, queue: MergeQueue, repository: UserRepository) -> None:
    if queue.state.partition:  # It does not start at a commit of the user's branch.
        _find_offered_commit(peer, queue, repository)  # The views still need the findings.
        return
    assert peer.folder is not None
    with lock.wait_for_lock(peer.folder, _BRANCH_LOCK, lambda: None):
        queue = unpack_queue(peer, peer.home[MergeQueueStore].get(queue.id))
        mirror = open_mirror(peer, queue)
        members = peer.home[TaskStore].list_by_queue(queue.id)
        has_commits = any(task.code.landed and not task.is_merged for task in members)
        tip = _find_offered_commit(peer, queue, repository) if has_commits else ""
        coordinator = peer.short_name(queue.coordinator or peer.address)
        name = name_integration_branch(coordinator, queue.state.target)
        current, worktree = repository.read_branch(name)
        is_known = current in ("", *(commit for task in members for commit in task.code.landed))
        if current == tip or not (is_known or _is_integration_commit(mirror, current)):
            return
        if not tip:
            _require_not_checked_out(name, worktree)
            repository.delete_branch(name, current)
            return
        _check_trailers(peer, queue, repository)
        with open_staging(repository, mirror) as staging:
            # A plain `git merge` would overwrite ignored files without asking.
            check_read_only_paths(staging, queue.state.root, tip, [], repository)
        if current:  # The user may have switched to it meanwhile.
            _require_not_checked_out(name, repository.read_branch(name)[1])
        repository.move_branch(name, mirror.path, tip, current)


def _require_not_checked_out(branch: str, worktree: str | None) -> None:
    if worktree:
        raise SomaError(f"{branch} is checked out in {worktree}; switch to another branch there")


def _is_integration_commit(mirror: TaskMirror, commit: str) -> bool:
    """Return whether a commit came from a merge queue, and therefore not from the user."""
    message = mirror.git.query("rev-list", "--no-walk", "--format=%B", commit, "--")
    return bool(parse_trailers(message))


def _check_trailers(peer: LocalPeer, queue: MergeQueue, repository: UserRepository) -> None:
    """Raise SomaError if merging a queue's tip by hand would not merge exactly its tasks."""
    if queue.state.root != repository.head and not repository.git.resolve_commit(queue.state.root):
        raise SomaError("the merge queue does not start at a commit of the user")
    tasks = list_unmerged_tasks(peer, queue)
    unmerged_ids = {
        task.id for other in list_user_queues(peer) for task in list_unmerged_tasks(peer, other)
    }
    owners = {commit: [task.id] for task in tasks for commit in task.code.landed}
    members = peer.home[TaskStore].list_by_queue(queue.id)
    landed = {commit: task for task in members for commit in task.code.landed}
    revisions = f"{queue.state.root}..{queue.state.tip}"
    listing = open_mirror(peer, queue).git.run("log", "-z", "--format=%H%n%B", revisions, "--")
    for entry in filter(None, listing.split("\0")):
        commit, _, message = entry.partition("\n")
        claimed = [task_id for task_id in parse_trailers(message) if task_id in unmerged_ids]
        if commit not in landed or claimed != owners.get(commit, []):
            raise SomaError(f"commit {commit[:12]} does not match the records of the tasks")
        if not is_clean_message(peer, landed[commit], message):
            raise SomaError(f"the message of commit {commit[:12]} has a secret or a forged line")


def _find_offered_commit(peer: LocalPeer, queue: MergeQueue, repository: UserRepository) -> str:
    """Return a queue's last commit before any task with an unaccepted file, or "" if none is.

    Each version of a result is inspected once, which also tells the views about its findings.
    """
    revisions = f"{queue.state.root}..{queue.state.tip}"
    options = ("--reverse", "--topo-order")
    history = open_mirror(peer, queue).git.run("rev-list", *options, revisions, "--").split()
    passed = set[str]()
    for task in peer.home[TaskStore].list_by_queue(queue.id):
        if any(commit in history for commit in task.code.landed):
            with suppress(AcceptanceNeededError):
                if list_unaccepted_paths(peer, task) is None:
                    require_acceptance(peer, [task], is_side_branch=True, repository=repository)
            if list_unaccepted_paths(peer, task) == []:
                passed.update(task.code.landed)
    return ["", *takewhile(passed.__contains__, history)][-1]
