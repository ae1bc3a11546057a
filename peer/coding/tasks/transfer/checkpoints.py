"""Keep the standbys of tasks up to date.

The submitter sends each standby a copy of the submission. After every command it sends one to each
rank, since it cannot know which of them acts by now. A task's definition, input files and base
therefore never depend on a coordinator's word. The coordinator sends *checkpoints*: records that
carry all of a task's work, so that a standby keeps only the last.
"""

from __future__ import annotations

from contextlib import suppress

from peer.bus.mail.updates import send_update
from peer.coding.tasks.lifecycle.merge_state import has_unmerged_commits
from peer.coding.tasks.lifecycle.review_records import sum_review_cost
from peer.coding.tasks.repository.repositories import name_queue
from peer.coding.tasks.state_keys import RECORDS_SENT_AT
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.transfer import artifacts, publish, records, submissions
from peer.coding.tasks.wire.task_messages import MAX_STANDBY_COMMANDS, TaskState, TaskSubmission
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import list_squad_members
from soma_protocol.errors import SomaError
from soma_protocol.messages import Attachment
from soma_protocol.records import replace


def list_due_updates(peer: LocalPeer) -> list[tuple[Task, str]]:
    """Return each task about which a standby should be told now, with that standby's address."""
    sync = peer.home[TaskSyncStore]
    unsent = sync.list_outdated_standbys()
    if not unsent or not get_authorization(peer).may_act:
        return []
    unsubmitted = {row_id for row_id, _ in sync.list_unsent_submissions()}
    rows = [(peer.home[TaskStore].get_by_row_id(row_id), address) for row_id, address in unsent]
    return [
        (task, address)
        for task, address in rows
        if task.row_id not in unsubmitted
        and task.succession
        and address in (task.coordinator, *task.standbys)
        and peer.short_name(address) in list_squad_members(peer, task.options.squad)
        and publish.may_send_to(peer, address)
    ]


def update_standbys(peer: LocalPeer, *, may_pack: bool = True) -> list[str]:
    """Queue the submissions and checkpoints that standbys lack, and return their recipients.

    Args:
        peer: The local peer.
        may_pack: False in a tick, which leaves the messages with attachments to a worker.
    """
    recipients = []
    for task, address in list_due_updates(peer):
        purpose: artifacts.Purpose = "submission" if task.is_own else "replica"
        has_files = artifacts.needs_packing(peer, task, purpose)
        if may_pack or not has_files:
            with suppress(OSError):  # After a full disk, for example, the next call tries again.
                _send_update(peer, task, address, has_files=has_files)
                recipients.append(address)
    return list(dict.fromkeys(recipients))


def _send_update(peer: LocalPeer, task: Task, address: str, *, has_files: bool) -> None:
    files: tuple[Attachment, ...] = ()
    message: TaskSubmission | TaskState | None = None
    # If the task cannot be packed, the standby keeps its earlier state until the next change.
    with suppress(SomaError):
        if has_files:
            task = artifacts.unpack_pending(peer, task)
        if task.is_own:
            submission = records.fit_message(peer, _build_submission(peer, task, address), address)
            if has_files:
                files = artifacts.pack_artifacts(peer, task, address, "submission")
            message = submission
        else:
            if has_files:
                files = artifacts.pack_checkpoint(peer, task, address)
            message = records.fit_message(peer, build_checkpoint(peer, task, address), address)
    with peer.home.db.atomic(durable=True):
        is_unsent = (task.row_id, address) in peer.home[TaskSyncStore].list_outdated_standbys()
        if is_unsent and peer.home[TaskStore].get_by_row_id(task.row_id) == task:
            if message is not None:
                send_update(peer, address, message, files=files, may_wait=not task.is_own)
                peer.home.state.put(RECORDS_SENT_AT[address], peer.clock.wall_ms())
            peer.home[TaskSyncStore].record_standby_update(
                task.row_id, address, max(task.revision, 0)
            )


def _build_submission(peer: LocalPeer, task: Task, standby: str) -> TaskSubmission:
    submission = submissions.build_submission(peer, task, standby)
    record = replace(submission.task, revision=max(task.revision, 0))
    if queue := record.queue:
        queue_id = name_queue(
            peer.address, standby, queue.repository, queue.target, queue.partition
        )
        code = replace(record.code, queue=queue_id)
        record = replace(record, code=code, queue=replace(queue, id=queue_id))
    commands = [
        submissions.build_command_event(task, command)
        for command in task.pending_commands[:MAX_STANDBY_COMMANDS]
    ]
    return replace(
        submission,
        task=record,
        commands=tuple(commands),
        requires=tuple(
            other.id
            for other in peer.home[TaskStore].list_dependencies(task)
            if other.state != "done" or has_unmerged_commits(other)
        ),
    )


def build_checkpoint(peer: LocalPeer, task: Task, standby: str) -> TaskState:
    """Return the state from which a standby would continue a task that is coordinated here."""
    record = records.build_record(peer, task)
    review_cost = task.origin.review_cost + sum_review_cost(peer, task)
    record = replace(record, origin=replace(record.origin, review_cost=review_cost))
    return TaskState(task=record, epoch=peer.home.state.epoch, is_checkpoint=True)
