"""Copy the user's commit for a submission, and locate the mirror of a merge queue.

A submitter has one mirror per repository, whichever peers coordinate its tasks. Every other peer
has one per coordinator, submitter and repository, so no peer can name another's objects.
"""

from __future__ import annotations

import os

from peer.coding.tasks.git.clone.capture import capture_clone
from peer.coding.tasks.git.clone.manifest import CloneManifest, load_manifest, store_manifest
from peer.coding.tasks.git.command import infer_object_format
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.git.rules import read_rules
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.git.working_tree import TreeSnapshot
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.repository.copies import list_copied_files
from peer.coding.tasks.repository.locations import (
    belongs_to,
    locate_repository,
    record_location,
)
from peer.coding.tasks.repository.mirrors import hash_names, name_mirror
from peer.coding.tasks.repository.repo_config import read_repository_config
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_records import MergeQueueState, RepositoryConfig
from peer.home.local_peer import LocalPeer
from peer.home.repository import identify_repository
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace


def prepare_submission(
    peer: LocalPeer,
    path: str,
    coordinator: str,
    snapshot: TreeSnapshot | None = None,
    *,
    branch: str = "",
    config: RepositoryConfig | None = None,
    repository_id: str = "",
    pull_request: str | None = None,
    commit: str = "",
) -> MergeQueueState:
    """Copy the user's current commit into the mirror, and return a merge queue that starts there.

    Args:
        peer: The local peer, which is the submitter.
        path: A directory in the user's repository.
        coordinator: The coordinator's full address, or "" for the local peer.
        snapshot: The uncommitted changes from which a separate queue starts instead.
        branch: The branch to use instead of the one that is checked out.
        config: The configuration to use instead of the commit's.
        repository_id: The ID that the repository had on a lost machine, if any.
        pull_request: The first task of a pull request, whose separate queue starts at the latest
            commit of the remote's branch instead.
        commit: The commit of `branch` to start at, if the caller has fetched it already.

    Raises:
        UsageError: Tasks cannot run in that repository.
        SomaError: The remote cannot be read.
    """
    repository = UserRepository(path)
    current = repository.git.query("symbolic-ref", "HEAD").removeprefix("refs/heads/")
    target = branch or current or "HEAD"
    repository_id = repository_id or _choose_repository_id(peer, repository)
    record_location(peer, repository_id, repository)
    scope = identify_repository(path)
    head = snapshot.parent if snapshot else repository.head
    if commit:
        head = commit
    elif pull_request:
        from peer.coding.forge.pull_requests.remote_base import fetch_base

        _, target, head = fetch_base(peer, path, branch)
    elif branch not in ("", "HEAD"):
        head = repository.resolve_branch(branch)
    snapshot_commit = snapshot.commit if snapshot else None
    partition = pull_request or snapshot_commit
    state = MergeQueueState(
        id=name_queue(peer.address, coordinator or peer.address, repository_id, target, partition),
        repository=repository_id,
        target=target,
        root=head,
        tip=head,
        config=config or read_repository_config(repository.git, head),
        scope=scope,
        project=_name_project(repository, scope),
        snapshot=snapshot_commit,
        pull_request=pull_request,
    )
    list_copied_files(path, state.config)  # Report a mistake in `copy` before any task waits.
    queue = MergeQueue("", coordinator, path, state)
    mirror = open_mirror(peer, queue)
    _fill_mirror(mirror, repository, state)
    if coordinator and not mirror.has_full_history(state.root):
        raise UsageError(
            f"{path} is a shallow or partial clone, and other peers need its whole history; run"
            " `git fetch --unshallow` there, or use a full clone"
        )
    state = replace(state, clone=store_clone(peer, queue, repository, head, target))
    if snapshot is None:
        return state
    snapshot.store(mirror)
    mirror.keep_commits(state.id, snapshot.commit)
    return replace(state, root=snapshot.commit, tip=snapshot.commit)


def store_clone(
    peer: LocalPeer, queue: MergeQueue, repository: UserRepository, commit: str, branch: str
) -> str:
    """Copy the tags, submodules and LFS content of a user's commit; return the value for `clone`.

    Args:
        peer: The local peer, which is the submitter.
        queue: The merge queue that will use them. Its mirror has the commit.
        repository: The user's repository.
        commit: The user's commit. It must never be one that another peer has chosen. The mirror
            keeps it for the queue too.
        branch: The name of its branch, or `HEAD`.
    """
    mirror = open_mirror(peer, queue)
    queues = peer.home[MergeQueueStore]
    own = queues.find_submitted_state(queue.id)
    states = [own] if own else [other.state for other in queues.list_all() if not other.submitter]
    known = next(
        (state.clone for state in states if state.repository == queue.state.repository), None
    )
    try:
        previous = load_manifest(mirror, known)
    except SomaError:  # The mirror was lost.
        previous = CloneManifest()
    is_remote = bool(queue.coordinator)
    manifest = capture_clone(mirror, repository, commit, branch, previous, is_remote=is_remote)
    clone = known if known and manifest == previous else store_manifest(mirror, manifest)
    mirror.keep_commits(queue.id, commit, clone)
    return clone


def load_clone(peer: LocalPeer, queue: MergeQueue) -> CloneManifest:
    """Return the tags, base branches, submodules and LFS content that a queue's checkouts get.

    Raises:
        SomaError: They are invalid, or are gone and cannot be copied from the user's repository.
    """
    if queue.state.clone is None:
        return CloneManifest()
    mirror = require_mirror(peer, queue)
    try:
        return load_manifest(mirror, queue.state.clone)
    except SomaError:
        if not queue.path or queue.state.snapshot:
            raise
    return load_manifest(mirror, _store_clone_again(peer, queue))


def _store_clone_again(peer: LocalPeer, queue: MergeQueue) -> str:
    """Replace the `clone` of a lost mirror. It has the same hash unless the user's has changed."""
    state = peer.home[MergeQueueStore].find_submitted_state(queue.id) or queue.state
    repository = locate_repository(peer, queue)
    open_mirror(peer, queue).fetch_from_user(repository, state.root)
    return store_clone(peer, queue, repository, state.root, state.target)


def _choose_repository_id(peer: LocalPeer, repository: UserRepository) -> str:
    """Return the ID that a repository has from earlier tasks, also after a move, or a new one."""
    queues = [queue for queue in peer.home[MergeQueueStore].list_all() if not queue.submitter]
    path = os.path.realpath(repository.git_directory)
    unused_id = hash_names(peer.address, path, infer_object_format(repository.head))
    while any(queue.state.repository == unused_id for queue in queues):
        unused_id = hash_names(unused_id)  # Another repository may have had this path.
    known_ids = (queue.state.repository for queue in queues if belongs_to(peer, queue, repository))
    return next(known_ids, unused_id)


def require_mirror(peer: LocalPeer, queue: MergeQueue) -> TaskMirror:
    """Return a merge queue's mirror, and fill it again from the user's repository if it is gone.

    Raises:
        UsageError: The mirror is gone, and the user's repository is not available.
    """
    mirror = open_mirror(peer, queue)
    if not mirror.exists:
        if not queue.path or queue.state.snapshot:
            raise UsageError(f"{peer.name} no longer has the task's commits; submit it again")
        _fill_mirror(mirror, locate_repository(peer, queue), queue.state)
        mirror.keep_commits(queue.id, queue.state.root)
        _store_clone_again(peer, queue)
    return mirror


def release_unused_commits(peer: LocalPeer, mirror: TaskMirror) -> None:
    """Delete a mirror's refs for the tasks and merge queues that no longer exist."""
    home = peer.home
    mirror.collect_garbage(
        lambda owner_id: (
            home[TaskStore].exists(owner_id) or bool(home[MergeQueueStore].find(owner_id))
        )
    )


def find_user_repository(queue: MergeQueue) -> UserRepository | None:
    """Return the user's repository for a merge queue, or None if it is not on this machine."""
    return UserRepository(queue.path) if os.path.isdir(queue.path) else None


def identify_task_repository(peer: LocalPeer, task: Task) -> str | None:
    """Return a task's repository as `Insight.repository` names it, or None if it has none.

    The submitter determines the identifier, and the merge queue carries it to other peers. A task
    without a repository has that of the task that created it.
    """
    for relative in peer.home[TaskStore].list_ancestry(task):
        if state := peer.home[MergeQueueStore].find_submitted_state(relative.code.queue):
            path = peer.home[MergeQueueStore].get(state.id).path
            return state.scope or (identify_repository(path) if path else None)
    return None


def name_queue(
    submitter: str, coordinator: str, repository_id: str, target: str, partition: str | None = None
) -> str:
    """Return the id of a merge queue. Both peers are given by their full addresses."""
    return hash_names(submitter, coordinator, repository_id, target, *filter(None, [partition]))


def _name_project(repository: UserRepository, scope: str | None) -> str | None:
    """Return the last part of a repository's origin, which all clones share, or of its path."""
    if scope and "/" in scope:
        return scope.rpartition("/")[2]
    directory = os.path.basename(repository.working_tree or repository.git_directory)
    return "".join(filter(str.isprintable, directory)) or None


def _fill_mirror(mirror: TaskMirror, repository: UserRepository, state: MergeQueueState) -> None:
    mirror.create(infer_object_format(state.root))
    mirror.fetch_from_user(repository, state.root)
    working_tree = repository.working_tree or os.path.dirname(repository.git_directory)
    mirror.write_rules(read_rules(repository.git, repository.git_directory, working_tree))


def lacks_merge_queue(task: Task) -> bool:
    """Return whether a task has a repository but no merge queue, like a new recurring task."""
    return bool(task.options.repo) and task.code.queue is None


def join_merge_queue(peer: LocalPeer, task: Task) -> Task:
    """Add an occurrence of a recurring task to the merge queue of the user's current branch.

    Returns:
        The updated task.

    Raises:
        UsageError: The repository is unusable, or the task is not a local one.
        SomaError: Git failed.
    """
    if task.is_foreign or task.is_replica:  # Another peer must never choose a local path.
        raise UsageError("the task has no merge queue; its submitter must submit it again")
    state = prepare_submission(peer, task.options.repo, "")
    with peer.home.transaction():
        current = peer.home[TaskStore].get_by_row_id(task.row_id)
        if lacks_merge_queue(current):
            merge_state.accept_submission(peer, "", state, task.options.repo)
            peer.home[TaskStore].set_code(task, replace(current.code, queue=state.id, saved=None))
            merge_state.fix_base(peer, peer.home[TaskStore].get_by_row_id(task.row_id))
    return peer.home[TaskStore].get_by_row_id(task.row_id)


def open_mirror(peer: LocalPeer, queue: MergeQueue) -> TaskMirror:
    """Return the private repository that holds a merge queue's commits. It may not exist yet."""
    assert peer.folder is not None
    return TaskMirror(peer.folder, name_mirror(queue))


def has_saved_changes(peer: LocalPeer, queue: MergeQueue, task: Task) -> bool:
    """Return whether an earlier attempt has changed files, which may be why setup fails."""
    saved = task.code.saved
    return bool(saved and open_mirror(peer, queue).list_changed_files(f"{saved}^", saved))
