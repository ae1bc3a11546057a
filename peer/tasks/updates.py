"""Send task updates between a task's coordinator and its assignee.

The coordinator is the peer that created a task, and the assignee is the peer that runs it. An
update is queued in the same transaction as the state change that it reports, and is written to the
shared folder by `flush_outbox` or by the next tick.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from peer.core.context import Context
from peer.core.text import one_line
from peer.delivery.send import send_messages
from peer.governance import approval_requests, policy
from peer.governance.approval_requests import compose_automatic
from peer.governance.authorization import get_authorization
from peer.governance.refresh import refresh_documents
from peer.mail.attachments import (
    register_attachments,
)
from peer.storage.tasks import Task
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, ShareError
from soma_protocol.messages import Attachment, TaskUpdate

# These fields are sent with a result.
RESULT_METADATA_FIELDS = ("command", "status", "commit", "tree", "learned", "sandbox", "omitted")

PACKED = "packed"  # The metadata key of the attachments that are sent with a result.

# Measured as JSON. The whole update must fit into a cross-cluster message.
_MAX_TEXT_BYTES = 24_000


def report_to_coordinator(peer: Context, task: Task, step: str, text: str) -> None:
    """Queue a progress or result message for the peer that assigned a task to this one.

    The message includes the usage and the result files.

    Must be called inside the transaction that changes the task.

    Args:
        peer: The local peer.
        task: A task that another peer assigned to the local peer.
        step: The kind of update: `done`, `failed`, `declined`, `refused`, `question`, `note` or
            `claim`.
        text: The result, reason or note. It is truncated to fit into a message.
    """
    # The task may have moved on to a later attempt.
    task = peer.home.tasks.get_by_row_id(task.row_id)
    metadata = canonical.decode(task.metadata_json.encode())
    files = tuple(Attachment(**fields) for fields in metadata.pop(PACKED, ()))
    task_id, _, attempt = task.lease_id.partition(":")
    tokens, micro_usd = peer.home.tasks.sum_task_usage(task)
    send_update(
        peer,
        task.options.coordinator,
        TaskUpdate(
            task=task_id,
            attempt=int(attempt),
            step=step,
            text=truncate_for_message(text),
            tokens=tokens,
            micros=micro_usd,
            made={
                name: one_line(str(metadata[name]), 300)
                for name in RESULT_METADATA_FIELDS
                if name in metadata
            },
        ),
        files=files,
    )


def report_start(peer: Context, task: Task) -> None:
    """Tell the coordinator of a task that was held for approval that the task has now started."""
    # An older coordinator does not track approvals, and would store an empty note.
    if task.options.submitter_answers and peer.home.approvals.is_task_approved(task.id):
        task_id, _, attempt = task.lease_id.partition(":")
        update = TaskUpdate(task=task_id, attempt=int(attempt), step="note", made={"held": False})
        with peer.home.transaction():
            send_update(peer, task.options.coordinator, update)
        flush_outbox(peer, [task.options.coordinator])


def truncate_for_message(text: str, max_bytes: int = _MAX_TEXT_BYTES) -> str:
    """Shorten a text to `max_bytes` of JSON, and append the number of omitted characters."""
    prefix = text
    while prefix and (size := len(canonical.encode([prefix]))) > max_bytes:
        prefix = prefix[: len(prefix) * max_bytes // size]
    return text if prefix == text else f"{prefix}\n… {len(text) - len(prefix)} more characters"


def send_update(
    peer: Context, to: str, body: TaskUpdate, priority: int = 1, files: tuple[Attachment, ...] = ()
) -> None:
    """Queue a message about a task for another peer, or hold it if policy requires approval.

    An update that is never delivered lets the assignment time out, after which the task is
    reassigned. Must be called inside a transaction.

    Args:
        peer: The local peer.
        to: The recipient's full address.
        body: The update.
        priority: The message priority, from 0 (most urgent) to 4.
        files: Attachments that have already been stored.
    """
    item = compose_automatic(peer, body, priority, files)
    decision = policy.evaluate_policy(peer, [body.kind], to)
    if decision.verdict != "approve":
        if decision.verdict != "forbidden":
            peer.home.sent.add([item], to, peer.clock.wall_ms())
            register_attachments(peer, [item])
    elif approval_requests.find_refusal_reason(peer, [item]) is None:
        approval_requests.hold_for_approval(peer, item, to, decision)
        register_attachments(peer, [item])


def notify_assignee(peer: Context, task: Task, step: str, text: str) -> None:
    """Queue a cancellation or a note for the remote peer that runs a local task, if there is one.

    Must be called inside a transaction.

    Args:
        peer: The local peer.
        task: The task.
        step: `cancelled` or `note`.
        text: The reason or the note.
    """
    if not task.assignee or task.assignee == peer.address or task.options.coordinator:
        return
    update = TaskUpdate(
        task=task.id, attempt=task.attempt, step=step, text=truncate_for_message(text)
    )
    send_update(peer, task.assignee, update, task.priority)


def flush_outbox(peer: Context, addresses: Sequence[str]) -> None:
    """Deliver the messages queued for these addresses without waiting for the next tick.

    If the shared folder is unavailable or the local peer is halted, the messages stay queued.
    """
    for address in addresses:
        with suppress(ShareError, HumanNeededError):
            refresh_documents(peer)
            if get_authorization(peer).may_act:
                send_messages(peer, address)


def flush_task_updates(peer: Context, task: Task) -> None:
    """Deliver queued messages about a task now, to the peer that runs it or assigned it."""
    addresses = {task.assignee, task.options.coordinator} - {None, "", peer.address}
    if addresses:
        flush_outbox(peer, [address for address in addresses if address])
