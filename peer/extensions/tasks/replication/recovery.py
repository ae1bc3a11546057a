"""Make the tasks that `lost_tasks` lists the user's own again, in the user's current clone.

Their definitions rest on a coordinator's word, so the user confirms them first. They cannot be
assigned to this machine or receive its private files, the repository's commands come from the
clone, and each result needs the user's acceptance before it is checked or merged here.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.extensions.tasks.git.user_repository import UserRepository
from peer.extensions.tasks.lifecycle import updates
from peer.extensions.tasks.policy.succession import is_genuine
from peer.extensions.tasks.replication import lost_tasks
from peer.extensions.tasks.replication.lost_tasks import LostTask
from peer.extensions.tasks.repository.locations import locate_repository
from peer.extensions.tasks.repository.repositories import open_mirror, prepare_submission
from peer.extensions.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.extensions.tasks.storage.rows import LOCAL_PEER, Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.storage.sync import TaskSyncStore
from peer.extensions.tasks.storage.transfers import TransferStore
from peer.extensions.tasks.transfer import commit_transfer, records, submissions
from peer.extensions.tasks.wire.task_messages import TaskEvent
from peer.extensions.tasks.wire.task_records import MergeQueueState, TaskCode
from peer.kernel.base.caller import require_user
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.repository import identify_repository
from peer.trust.governance.squads import list_own_squads, list_squad_members
from soma_protocol import canonical
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_MAX_COMMANDS = 2**16  # A counter at its limit could never be raised.


def request_lost_tasks(peer: LocalPeer) -> list[str]:
    """Ask the members of this peer's squads for the user's tasks, and return their addresses."""
    require_user(peer.caller, "recover tasks")
    names = {name for squad in list_own_squads(peer) for name in list_squad_members(peer, squad)}
    addresses = sorted(map(peer.full_address, names - {peer.name}))
    event = TaskEvent(task=canonical.encode_base32(bytes(16)), term=0, action="recall")
    with peer.home.transaction():
        for address in addresses:
            updates.send_update(peer, address, event)
    updates.flush_outbox(peer, addresses)
    return addresses


def select_recoverable(peer: LocalPeer, tasks: Sequence[LostTask], path: str) -> list[LostTask]:
    """Return the tasks that have no repository, or belong to the clone at `path` ("" for none)."""
    states = {task.record.queue for task in tasks}
    matching = {
        state for state in states if state is None or (path and _is_clone(peer, state, path))
    }
    return [task for task in tasks if task.record.queue in matching]


def _is_clone(peer: LocalPeer, state: MergeQueueState, path: str) -> bool:
    repository = UserRepository(path)
    for queue in peer.home[MergeQueueStore].list_all():
        # A coordinator must not reach the mirror of another of the user's repositories.
        if not queue.submitter and queue.state.repository == state.repository:
            try:
                if locate_repository(peer, queue, path).git_directory != repository.git_directory:
                    return False
            except UsageError:
                return False
    scope = identify_repository(path)
    if scope and state.scope and "/" in scope and "/" in state.scope:
        return scope == state.scope
    return bool(scope and scope == state.scope) or bool(repository.git.resolve_commit(state.root))


def recover_tasks(peer: LocalPeer, tasks: Sequence[LostTask], path: str) -> list[Task]:
    """Store confirmed tasks as replicas, ask their coordinators for the rest, and return them.

    Args:
        peer: The local peer.
        tasks: The tasks from `select_recoverable` that the user has seen.
        path: The user's clone, or "" if no task has a repository.

    Raises:
        UsageError: Tasks cannot run in that clone, or a record's key has been withdrawn.
        HumanNeededError: The caller is an agent.
    """
    require_user(peer.caller, "recover tasks")
    for task in tasks:  # The roster can change while the user reads the list.
        if not lost_tasks.is_valid_message(peer, task.coordinator, task.item_id):
            name = peer.short_name(task.coordinator)
            raise UsageError(f"{name}'s report is no longer valid; run `peer task recover` again")
    by_queue = {task.record.code.queue: task for task in tasks if task.record.queue}
    shared_commits = {name: _open_queue(peer, task, path) for name, task in by_queue.items()}
    with peer.home.transaction():
        for task in tasks:
            record = task.record
            if lost_tasks.is_lost(peer, record.id):
                _add_task(peer, task, path)
                commit = shared_commits.get(record.code.queue, "")
                event = TaskEvent(task=record.id, term=record.term, action="recover", text=commit)
                updates.send_update(peer, task.coordinator, event)
        lost_tasks.forget_recovered_tasks(peer)
    updates.flush_outbox(peer, [task.coordinator for task in tasks])
    return [peer.home[TaskStore].get(task.record.id) for task in tasks]


def _open_queue(peer: LocalPeer, task: LostTask, path: str) -> str:
    """Store a task's merge queue, and return a commit whose history need not be sent."""
    claimed = task.record.queue
    assert claimed is not None
    repository = UserRepository(path)
    branch = claimed.target if f"refs/heads/{claimed.target}" in repository.list_branches() else ""
    own = prepare_submission(
        peer, path, task.coordinator, branch=branch, repository_id=claimed.repository
    )
    own = replace(
        own,
        id=claimed.id,
        target=claimed.target,
        snapshot=claimed.snapshot,
        pull_request=claimed.pull_request,
    )
    queue = MergeQueue(LOCAL_PEER, task.coordinator, path, own)
    open_mirror(peer, queue).keep_commits(own.id, *own.submitted_commits)
    # The lost machine may have had commits that were never pushed.
    shared = repository.git.query("merge-base", claimed.root, own.root) or own.root
    with peer.home.transaction():
        submissions.store_own_queue(peer, task.coordinator, own, path)
        channel = commit_transfer.name_channel(peer, queue, task.coordinator)
        peer.home[TransferStore].flag_commits(channel, [shared, own.root], "sent")
    return shared


def _add_task(peer: LocalPeer, lost: LostTask, path: str) -> None:
    store = peer.home[TaskStore]
    record = lost.record
    if store.exists(record.id):
        store.delete([store.get(record.id)])
    task = records.add_foreign_task(peer, record, lost.coordinator)
    options = replace(
        task.options,
        repo=path if record.queue else "",
        uncommitted=bool(record.queue and record.queue.snapshot),
        on_submitter=False,
        send_copies=False,
        files=(),
    )
    if record.options.on == peer.address:
        options = replace(options, on=peer.short_name(lost.coordinator))
    if options.reviewer == peer.address:
        options = replace(options, reviewer="", review=True)
    succession = task.succession
    if succession and not (
        succession.find_owner(record.term) == lost.coordinator
        and is_genuine(peer, succession, peer.address, task.id)
    ):
        succession = None
    store.update(
        task.row_id,
        submitter=LOCAL_PEER,
        options=options,
        origin=replace(task.origin, autonomous=False, is_recovered=True, succession=succession),
        code=TaskCode(queue=record.code.queue),
        processed_commands=min(record.processed_commands, _MAX_COMMANDS),
    )
    predecessors = map(store.get, filter(store.exists, set(record.after) - {record.id}))
    # A dependency on any other task would reveal its result.
    store.add_dependencies(
        task,
        [other for other in predecessors if other.is_own and other.coordinator == lost.coordinator],
    )
    peer.home[TaskSyncStore].subscribe(task.row_id, lost.coordinator, 0)
    if succession and not record.options.files:  # A new submission would lack the input files.
        peer.home[TaskSyncStore].set_standbys(task.row_id, task.standbys)
    if record.queue is not None:
        # Only a task's own commits are ever merged, so the commits below them need no verification.
        queue = peer.home[MergeQueueStore].get(record.queue.id)
        channel = commit_transfer.name_channel(peer, queue, lost.coordinator)
        bases = filter(None, (record.queue.root, record.code.base))
        peer.home[TransferStore].flag_commits(channel, bases, "sent")
