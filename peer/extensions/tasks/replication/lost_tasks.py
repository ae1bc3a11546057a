"""Tell a replaced or restored submitter about the tasks that it has lost.

A coordinator sends their records when it sees the submitter's new epoch, or is asked (`recall`).
The submitter only lists them, because it cannot know that it wrote them. Once its user has
confirmed a task (`recovery`), it sends `recover` and gets the commits.

The tasks of a removed machine can go to an *heir*: another machine of the same owner.

Except for those that a tick calls, every function that writes must be called in a transaction.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import NamedTuple

from peer.extensions.tasks.lifecycle import leases, updates
from peer.extensions.tasks.lifecycle.states import is_unaccepted
from peer.extensions.tasks.policy.stolen_keys import is_stolen_message
from peer.extensions.tasks.repository.repositories import name_queue, open_mirror
from peer.extensions.tasks.state_keys import (
    LOST_TASKS,
    RECALLED_AT,
    SUBMITTER_EPOCH,
    SUBMITTER_REUSE,
)
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.storage.sync import TaskSyncStore
from peer.extensions.tasks.storage.transfers import TransferStore
from peer.extensions.tasks.transfer import commit_transfer, records
from peer.extensions.tasks.wire.task_messages import (
    MAX_BATCH_TASKS,
    TaskEvent,
    TaskRecord,
    TaskState,
)
from peer.extensions.tasks.wire.task_records import MergeQueueState
from peer.extensions.tasks.wire.tasks import LOCAL_ONLY_METHODS
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import format_count
from peer.kernel.item_kinds import load_stored_item
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_owner_squad, list_common_squads, list_squads_of
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Item
from soma_protocol.records import replace

_MIN_RECALL_INTERVAL_MS = 60_000


class LostTask(NamedTuple):
    """A task that `coordinator` attributes to the local peer. The record is untrusted."""

    coordinator: str
    record: TaskRecord
    item_id: str


def record_submitter(peer: LocalPeer, task: Task) -> None:
    """Note the epoch of an accepted task's submitter, and which holder of that name it is."""
    state = peer.home.state
    key = SUBMITTER_EPOCH[task.submitter]
    if not state.has(key):
        state.put(key, leases.find_epoch(peer, task.submitter) or "")
    if count := _get_reuse_count(peer, task.submitter):
        state.put(SUBMITTER_REUSE[task.id], count)


def _get_reuse_count(peer: LocalPeer, address: str) -> int:
    member = get_authorization(peer).find_member(peer.short_name(address))
    return member.reuse_count if member else 0


def is_heir(peer: LocalPeer, address: str, submitter: str) -> bool:
    """Return whether a member has the same owner as a submitter that a steward has removed."""
    authorization = get_authorization(peer)
    former = authorization.find_member(peer.short_name(submitter))
    if former is None or authorization.admits(submitter):
        return False
    squads = list_squads_of(peer, address)
    return any(squad in squads and is_owner_squad(peer, squad) for squad in former.squads)


def _may_recover(peer: LocalPeer, task: Task, address: str) -> bool:
    if task.is_own or task.is_replica or not list_common_squads(peer, [address]):
        return False
    reuse_count = peer.home.state.get(SUBMITTER_REUSE[task.id])
    if reuse_count != _get_reuse_count(peer, task.submitter):
        return False
    return address == task.submitter or is_heir(peer, address, task.submitter)


def _is_wanted(task: Task | TaskRecord) -> bool:
    return not (task.code.merged or task.origin.review_of or task.reason_code == "stopped")


def notify_reset_submitters(peer: LocalPeer) -> None:
    """Send each submitter with a new epoch the records of its tasks. Call this in a tick."""
    state = peer.home.state
    for address in list(state.list_suffixes(SUBMITTER_EPOCH)):
        key = SUBMITTER_EPOCH[address]
        epoch = leases.find_epoch(peer, address)
        if epoch not in (None, state.get(key)):
            with peer.home.transaction():
                if state.get(key):
                    _send_records(peer, address)
                state.put(key, epoch)


def answer_recall(peer: LocalPeer, task: Task | None, author: str, event: TaskEvent) -> None:
    """Send a member the records of all tasks that it may recover, at most once a minute."""
    key = RECALLED_AT[author]
    now_ms = peer.clock.wall_ms()
    is_due = abs(now_ms - peer.home.state.get(key)) >= _MIN_RECALL_INTERVAL_MS
    if is_due and _send_records(peer, author):
        peer.home.state.put(key, now_ms)


def _send_records(peer: LocalPeer, address: str) -> bool:
    tasks = [
        task
        for task in peer.home[TaskStore].list_coordinated_for_others()
        if _is_wanted(task) and _may_recover(peer, task, address)
    ]
    for task in tasks[-MAX_BATCH_TASKS:]:
        record = replace(records.build_record(peer, task), submitter=address)
        if record.queue is not None:
            queue = _rename_queue(peer, record.queue, address)
            record = replace(record, queue=queue, code=replace(record.code, queue=queue.id))
        message = TaskState(task=record, epoch=peer.home.state.epoch, is_recalled=True)
        with suppress(UsageError):
            updates.send_update(peer, address, records.fit_message(peer, message, address))
    return bool(tasks)


def _rename_queue(peer: LocalPeer, state: MergeQueueState, submitter: str) -> MergeQueueState:
    queue_id = name_queue(submitter, peer.address, state.repository, state.target, state.partition)
    return replace(state, id=queue_id)


def return_task(peer: LocalPeer, task: Task | None, author: str, event: TaskEvent) -> None:
    """Send a task's record, files and commits to the member that recovers it, or deny that."""
    if task is None or task.term != event.term or not _may_recover(peer, task, author):
        denial = replace(event, action="deny", text="it does not coordinate this task for you")
        updates.send_update(peer, author, denial)
        return
    if task.submitter != author:
        _pass_to_heir(peer, task.submitter, author)
    task = peer.home[TaskStore].get_by_row_id(task.row_id)
    if (queue := peer.home[MergeQueueStore].find(task.code.queue)) is not None:
        channel = commit_transfer.name_channel(peer, queue, author)
        peer.home[TransferStore].forget_confirmations(channel)
        if re.fullmatch(r"[0-9a-f]{40}|[0-9a-f]{64}", event.text):
            peer.home[TransferStore].flag_commits(channel, [event.text], "confirmed")
    peer.home[TaskSyncStore].subscribe(task.row_id, author)


def _pass_to_heir(peer: LocalPeer, submitter: str, heir: str) -> None:
    """Make an heir the submitter of all tasks and merge queues of a removed machine."""
    store = peer.home[TaskStore]
    queues = peer.home[MergeQueueStore]
    for task in store.list_coordinated_for_others():
        if task.submitter != submitter or not _may_recover(peer, task, heir):
            continue
        if (former := queues.find(task.code.queue)) is not None:
            queue = former._replace(submitter=heir, state=_rename_queue(peer, former.state, heir))
            if peer.folder is not None:
                open_mirror(peer, queue).copy_from(open_mirror(peer, former))
            queues.put(queue)
            store.set_code(task, replace(task.code, queue=queue.id))
        store.update(task.row_id, submitter=heir, origin=replace(task.origin, succession=None))
        peer.home[TaskSyncStore].set_standbys(task.row_id, ())
        peer.home.state.delete(SUBMITTER_REUSE[task.id])
        record_submitter(peer, store.get_by_row_id(task.row_id))


def store_recalled_record(peer: LocalPeer, item: Item, record: TaskRecord) -> None:
    """List a task that the user can recover. Nothing else acts on its record."""
    author = item.head.author
    peer.home.attachments.release([item.id])
    is_plausible = (
        record.submitter == peer.address
        and (record.options.on or record.options.squad)
        and record.method not in LOCAL_ONLY_METHODS
        and records.find_inconsistency(record, author) is None
    )
    if is_plausible and _is_wanted(record) and list_common_squads(peer, [author]):
        _store_index(peer, author, _load_index(peer, author) | {record.id: item.id})


def is_lost(peer: LocalPeer, task_id: str) -> bool:
    """Return whether a task is unknown here, or this peer has only worked on it and is its heir."""
    if not peer.home[TaskStore].exists(task_id):
        return True
    task = peer.home[TaskStore].get(task_id)
    if task.origin.is_recovered:  # The request may have gone to a former coordinator.
        return is_unaccepted(task)
    is_idle = task.is_foreign and task.is_replica and not task.runs_here
    return is_idle and is_heir(peer, peer.address, task.submitter)


def _load_index(peer: LocalPeer, coordinator: str) -> dict[str, str]:
    return dict(json.loads(peer.home.state.get(LOST_TASKS[coordinator]) or "{}"))


def _load_valid_index(peer: LocalPeer, coordinator: str) -> dict[str, str]:
    """Return the index without the messages whose author or key has lost its trust since."""
    entries = _load_index(peer, coordinator).items()
    return {task: item for task, item in entries if is_valid_message(peer, coordinator, item)}


def is_valid_message(peer: LocalPeer, author: str, item_id: str) -> bool:
    """Return whether a message's author is still in a common squad, and its key is not stolen."""
    if get_authorization(peer).admits(author) and list_common_squads(peer, [author]):
        with suppress(NotFoundError):
            return not is_stolen_message(peer, author, item_id)
    return False


def drop_invalid_records(peer: LocalPeer) -> None:
    """Stop announcing the tasks whose records no longer count. Call this in a tick."""
    for coordinator in list(peer.home.state.list_suffixes(LOST_TASKS)):
        index = _load_valid_index(peer, coordinator)
        if index != _load_index(peer, coordinator):
            with peer.home.transaction():
                _store_index(peer, coordinator, index)


def _store_index(peer: LocalPeer, coordinator: str, index: dict[str, str]) -> None:
    """Store the messages about a coordinator's unknown tasks, by task ID, and tell the user."""
    unknown = [entry for entry in index.items() if is_lost(peer, entry[0])]
    key = LOST_TASKS[coordinator]
    name = peer.short_name(coordinator)
    now_ms = peer.clock.wall_ms()
    if not unknown:
        peer.home.state.delete(key)
        peer.home.problems.resolve("lost_tasks", now_ms, name)
        return
    peer.home.state.put(key, json.dumps(dict(unknown[-MAX_BATCH_TASKS:])))
    text = f"{name} reports {format_count(len(unknown), 'task')} of yours that this machine lacks"
    remedy = "run `peer task recover` in a clone of the repository"
    peer.home.problems.open_or_update("lost_tasks", "warn", text, remedy, now_ms, name)


def forget_recovered_tasks(peer: LocalPeer) -> None:
    """Remove the tasks that are stored by now from the list."""
    for coordinator in list(peer.home.state.list_suffixes(LOST_TASKS)):
        _store_index(peer, coordinator, _load_index(peer, coordinator))


def list_lost_tasks(peer: LocalPeer) -> list[LostTask]:
    """Return the recoverable tasks, each in its latest term and after its predecessors."""
    tasks: dict[str, LostTask] = {}
    for coordinator in peer.home.state.list_suffixes(LOST_TASKS):
        for task_id, item_id in _load_valid_index(peer, coordinator).items():
            record = _load_record(peer, item_id)
            if record and (task_id not in tasks or tasks[task_id].record.term < record.term):
                tasks[task_id] = LostTask(coordinator, record, item_id)
    return list(tasks.values())


def _load_record(peer: LocalPeer, item_id: str) -> TaskRecord | None:
    with suppress(NotFoundError):
        message = peer.home.messages.get(item_id)
        body = load_stored_item(message.data, understood=True).body if message.has_content else None
        if isinstance(body, TaskState):
            return body.task
    return None
