"""Send new and moved tasks, and the user's commands on them, to their coordinator.

A task is stored as `submitted` first, so that a killed command loses nothing. All unsent tasks for
one coordinator then go out as one batch. A command stays in the task's list of pending commands
until a record confirms it, and is sent again to the next coordinator if the task moves.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Any

from peer.bus.mail.updates import send_update
from peer.coding.tasks.lifecycle import faults, updates
from peer.coding.tasks.lifecycle.states import is_unaccepted
from peer.coding.tasks.policy.notifiers import choose_notifiers
from peer.coding.tasks.policy.succession import sign_succession
from peer.coding.tasks.state_keys import COORDINATOR_EPOCH
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import UNASSIGNED, PendingCommand, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.transfer import artifacts, records
from peer.coding.tasks.wire.task_messages import MAX_BATCH_TASKS, TaskEvent, TaskSubmission
from peer.coding.tasks.wire.task_records import MergeQueueState
from peer.coding.tasks.wire.tasks import State
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import find_epoch
from soma_protocol import canonical
from soma_protocol.errors import SomaError
from soma_protocol.messages import Attachment
from soma_protocol.records import project, replace


def mark_submitted(peer: LocalPeer, task: Task, coordinator: str, state: State = "waiting") -> None:
    """Turn a task into a replica that is about to be sent to its coordinator.

    Must be called inside a transaction.

    Args:
        peer: The local peer, which is the submitter.
        task: The task.
        coordinator: The coordinator's full address.
        state: The state in which the coordinator should continue.
    """
    origin = peer.home[TaskStore].get_by_row_id(task.row_id).origin
    peer.home[TaskStore].update(
        task.row_id,
        origin=replace(origin, notifiers=choose_notifiers(peer, coordinator)),
        coordinator=coordinator,
        state="submitted",
        resume_state=state,
        since_ms=peer.clock.wall_ms(),
        assignee=UNASSIGNED,
        slot=None,
        revision=-1,
        finished_day=None,
    )
    peer.home[TaskSyncStore].subscribe(task.row_id, coordinator)
    task = peer.home[TaskStore].get_by_row_id(task.row_id)
    # A term is signed only once, so that it never has two owners.
    origin = replace(task.origin, succession=task.succession or sign_succession(peer, task))
    peer.home[TaskStore].update(task.row_id, origin=origin)
    peer.home[TaskSyncStore].set_standbys(task.row_id, task._replace(origin=origin).standbys)


def store_own_queue(peer: LocalPeer, coordinator: str, state: MergeQueueState, path: str) -> None:
    """Store the user's commit for a merge queue on another peer, inside a transaction.

    The replica follows the coordinator's records. Submissions and takeovers start from this commit.

    Args:
        peer: The local peer, which is the submitter.
        coordinator: The full address of the peer that runs the queue.
        state: The queue as `prepare_submission` describes it.
        path: The user's repository.
    """
    known = peer.home[MergeQueueStore].find(state.id)
    replica = state if known is None else replace(known.state, config=state.config)
    peer.home[MergeQueueStore].put(MergeQueue("", coordinator, path, replica))
    peer.home[MergeQueueStore].set_submitted_state(state)


def list_unsent_batches(peer: LocalPeer) -> dict[str, list[Task]]:
    """Return the tasks that wait to be sent, by coordinator, each after its predecessors."""
    unsent = peer.home[TaskSyncStore].list_unsent_submissions()
    batches: dict[str, list[Task]] = {}
    for row_id, coordinator in unsent if unsent and get_authorization(peer).may_act else ():
        batches.setdefault(coordinator, []).append(peer.home[TaskStore].get_by_row_id(row_id))
    return batches


def send_submissions(peer: LocalPeer, *, may_pack: bool = True) -> list[str]:
    """Queue all unsent tasks, and return their coordinators. A batch that cannot be sent fails.

    Args:
        peer: The local peer.
        may_pack: False in a tick, which leaves the batches with attachments to a worker.
    """
    recipients = []
    for coordinator, unsent in list_unsent_batches(peer).items():
        tasks = unsent[:MAX_BATCH_TASKS]
        if not may_pack and any(
            artifacts.needs_packing(peer, task, "submission") for task in tasks
        ):
            continue
        from peer.channels.notifier_exchange import publish_state

        try:
            recipients += publish_state(peer)
            if _send_batch(peer, coordinator, tasks):
                recipients.append(coordinator)
        except (OSError, SomaError) as error:
            if faults.diagnose_failure(peer, error):
                continue  # It is sent after the repair.
            with peer.home.transaction():
                for task in tasks:
                    fail_submission(peer, task, str(error))
    return recipients


def build_submission(peer: LocalPeer, task: Task, recipient: str) -> TaskSubmission:
    """Return the message that gives a task to its coordinator or a standby, without a batch."""
    state = task.state
    if state == "submitted":
        state = peer.home[TaskSyncStore].get_resume_state(task.row_id)
    origin = peer.home[MergeQueueStore].find_submitted_state(task.code.queue)
    predecessors = peer.home[TaskStore].list_dependencies(task)
    return TaskSubmission(
        task=replace(
            records.build_record(peer, task._replace(state=state)), revision=0, queue=origin
        ),
        epoch=find_epoch(peer, recipient),
        requires=tuple(other.id for other in predecessors if other.state != "done"),
    )


def _send_batch(peer: LocalPeer, coordinator: str, tasks: Sequence[Task]) -> bool:
    """Queue one message per task, and return False if another process has changed the batch."""
    batch_id = canonical.encode_base32(peer.entropy.random_bytes(16))
    epoch = find_epoch(peer, coordinator)
    messages: list[tuple[TaskSubmission, tuple[Attachment, ...]]] = []
    for task in tasks:
        files: tuple[Attachment, ...] = ()
        if artifacts.needs_packing(peer, task, "submission"):
            task = artifacts.unpack_received(peer, task)  # noqa: PLW2901
            files = artifacts.pack_artifacts(peer, task, coordinator, "submission")
        submission = replace(
            build_submission(peer, task, coordinator), batch=batch_id, size=len(tasks)
        )
        messages.append((records.fit_message(peer, submission, coordinator), files))
    with peer.home.db.atomic(durable=True):
        unsent = {task.id: task for task in list_unsent_batches(peer).get(coordinator, ())}
        if any(task.id not in unsent or unsent[task.id].term != task.term for task in tasks):
            return False
        for submission, files in messages:
            send_update(peer, coordinator, submission, files=files)
        for task in tasks:
            peer.home[TaskSyncStore].subscribe(task.row_id, coordinator, 0)
            send_pending_commands(peer, unsent[task.id])
        _record_epoch(peer, coordinator, epoch, unsent.keys())
    return True


def _record_epoch(
    peer: LocalPeer, coordinator: str, epoch: str | None, new_ids: Container[str]
) -> None:
    """Store a coordinator's epoch, unless earlier tasks were sent to it in another one."""
    key = COORDINATOR_EPOCH[coordinator]
    has_earlier_tasks = any(
        task.coordinator == coordinator and task.id not in new_ids
        for task in peer.home[TaskStore].list_own_replicas(include_archived=True)
    )
    if epoch is not None and not (has_earlier_tasks and peer.home.state.get(key)):
        peer.home.state.put(key, epoch)


def fail_submission(peer: LocalPeer, task: Task, reason: str) -> None:
    """Fail a task that never reached its coordinator; a retry submits it again.

    A task that was done before it moved stays done. Must be called inside a transaction.
    """
    current = peer.home[TaskStore].get_by_row_id(task.row_id)
    if (current.state, current.term) == ("submitted", task.term):
        artifacts.forget_sent_commits(peer, current)
        was_done = peer.home[TaskSyncStore].get_resume_state(task.row_id) == "done"
        peer.home[TaskStore].update(task.row_id, reason=one_line(reason, 300), pending_commands=())
        state: State = "done" if was_done and not current.code.queue else "failed"
        peer.home[TaskStore].set_replica_state(current, state, peer.clock.wall_ms())
        peer.home[TaskSyncStore].set_standbys(task.row_id, current.standbys)


def resubmit_task(peer: LocalPeer, task: Task) -> None:
    """Submit a task again that its coordinator never accepted, with its unaccepted dependents.

    Must be called inside a transaction.
    """
    retried_ids = {task.id}
    for other in peer.home[TaskStore].list_own_replicas():
        predecessor_ids = {earlier.id for earlier in peer.home[TaskStore].list_dependencies(other)}
        is_related = other.id in retried_ids or predecessor_ids & retried_ids
        if is_related and is_unaccepted(other) and other.state != "done":
            retried_ids.add(other.id)
            state = peer.home[TaskSyncStore].get_resume_state(other.row_id)
            mark_submitted(peer, other, other.coordinator, state)
            peer.home[TaskStore].update(other.row_id, reason="")


def queue_command(
    peer: LocalPeer,
    task: Task,
    action: str,
    text: str,
    data: dict[str, Any],
    files: tuple[Attachment, ...],
) -> None:
    """Store a user's command on a replica and queue it for the coordinator, in a transaction."""
    pending = task.pending_commands
    last_seq = max([task.processed_commands, *(earlier.seq for earlier in pending)])
    # A restored home has forgotten its latest numbers, and a repeated one would be ignored.
    now_s = min(peer.clock.wall_ms() // 1_000, records.MAX_COMMAND_TIME_S)
    command = PendingCommand(
        seq=max(last_seq + 1, now_s),
        attempt=task.attempt,
        action=action,
        text=updates.truncate_for_message(text),
        data=data,
        at=peer.clock.wall_ms(),
    )
    peer.home[TaskSyncStore].resend_copies(task)
    peer.home[TaskStore].update(task.row_id, pending_commands=(*pending, command))
    if (task.row_id, task.coordinator) not in peer.home[TaskSyncStore].list_unsent_submissions():
        send_update(peer, task.coordinator, build_command_event(task, command), files=files)


def send_pending_commands(peer: LocalPeer, task: Task) -> None:
    """Queue all unconfirmed commands on a task again. The coordinator ignores duplicates."""
    for command in task.pending_commands:
        send_update(peer, task.coordinator, build_command_event(task, command))


def build_command_event(task: Task, command: PendingCommand) -> TaskEvent:
    """Return the message for one of a task's pending commands."""
    return project(TaskEvent, command, task=task.id, term=task.term)
