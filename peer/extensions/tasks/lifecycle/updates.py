"""Queue and deliver the messages about tasks, and report an attempt's end to its coordinator.

A message is queued in the same transaction as the state change that it reports, and is written to
the shared folder by `flush_outbox` or by the next tick.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from peer.bus.delivery import pushes
from peer.bus.delivery.between_ticks import push_urgent_items, send_and_announce
from peer.bus.mail.attachments import register_attachments
from peer.extensions.tasks.git.message_text import limit_proposal
from peer.extensions.tasks.lifecycle.run_engines import format_shared_engine
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.wire.task_messages import Lack, SharedMetadata, TaskEvent
from peer.extensions.tasks.wire.tasks import ReasonCode
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.trust.approvals import signed
from peer.trust.governance import charter_rules
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.escalations import compose_automatic
from peer.trust.governance.refresh import refresh_documents
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, ShareError
from soma_protocol.messages import Attachment, Body
from soma_protocol.records import replace
from soma_registry.batch import get_batching

# A worker reports these fields with its result. The coordinator determines all others.
_WORKER_TEXTS = (
    "command",
    "status",
    "sandbox",
    "omitted",
    "changed_by_setup",
    "unfinished",
)
_WORKER_PATH_LISTS = ("conflicts", "unmarked_conflicts")
_MAX_LISTED_PATHS = 20
MAX_LESSON_CHARS = 1_000

# Measured as JSON. The whole message must fit into a cross-cluster message.
_MAX_TEXT_BYTES = 24_000


def report_to_coordinator(
    peer: LocalPeer, task: Task, action: str, text: str = "", reason_code: ReasonCode = ""
) -> None:
    """Queue a worker's event for a task's coordinator, with the usage and the packed result.

    Must be called inside the transaction that changes the task.

    Args:
        peer: The local peer.
        task: The replica, as it was during the attempt.
        action: One of the worker's actions in `TaskEvent`.
        text: The result, question, reason or note. It is truncated to fit into a message.
        reason_code: The code of that reason.
    """
    metadata = peer.home[TaskStore].get_by_row_id(task.row_id).result_metadata
    event = replace(build_report(peer, task, action, text, metadata), reason_code=reason_code)
    send_update(peer, task.coordinator, event, files=metadata.packed)


def build_report(
    peer: LocalPeer, task: Task, action: str, text: str, metadata: SharedMetadata
) -> TaskEvent:
    """Return a worker's event about a task's attempt, with the local usage."""
    current = peer.home[TaskStore].get_by_row_id(task.row_id)
    tokens, micro_usd = peer.home[TaskStore].sum_local_usage(task)
    runs = [
        run
        for run in peer.home[TaskStore].list_runs(task)
        if run.attempt == task.attempt and "@" not in run.engine
    ]
    engine, model = format_shared_engine(runs[-1]) if runs else (None, None)
    return TaskEvent(
        task=task.id,
        term=task.term,
        attempt=task.attempt,
        action=action,
        text=truncate_for_message(text),
        result_metadata=select_worker_metadata(metadata),
        tokens=tokens,
        micro_usd=micro_usd,
        engine=engine,
        model=model,
        incidents=current.incidents,
    )


def select_worker_metadata(metadata: SharedMetadata) -> SharedMetadata:
    """Return the facts that a worker may report with its result, limited in size."""
    values: dict[str, Any] = {
        name: one_line(str(value), 300)
        for name in _WORKER_TEXTS
        if (value := getattr(metadata, name)) is not None
    }
    for name in _WORKER_PATH_LISTS:
        paths = getattr(metadata, name)[:_MAX_LISTED_PATHS]
        values[name] = tuple(one_line(path, 200) for path in paths)
    values["lacks"] = metadata.lacks and tuple(
        Lack(lack.kind, one_line(lack.name, 120), one_line(lack.reason, 200))
        for lack in metadata.lacks
    )
    values["learned"] = metadata.learned and one_line(metadata.learned, MAX_LESSON_CHARS)
    values["commit_message"] = limit_proposal(metadata.commit_message or "") or None
    return SharedMetadata(**values, refusals=metadata.refusals)


def truncate_for_message(text: str, max_bytes: int = _MAX_TEXT_BYTES) -> str:
    """Shorten a text to `max_bytes` of JSON, and append the number of omitted characters."""
    prefix = text
    while prefix and (size := len(canonical.encode([prefix]))) > max_bytes:
        prefix = prefix[: len(prefix) * max_bytes // size]
    return text if prefix == text else f"{prefix}\n… {len(text) - len(prefix)} more characters"


def send_update(
    peer: LocalPeer,
    to: str,
    body: Body,
    priority: int = 1,
    files: tuple[Attachment, ...] = (),
    *,
    may_wait: bool = False,
) -> None:
    """Queue a message about a task for another peer, or hold it if policy requires approval.

    Must be called inside a transaction.

    Args:
        peer: The local peer.
        to: The recipient's full address.
        body: The message.
        priority: From 0 (most urgent) to 4. Only messages of equal priority keep their order.
        files: Attachments that have already been stored.
        may_wait: Whether the message is not worth a push of its own.
    """
    item = compose_automatic(peer, body, priority, files)
    # On a steward's peer, an agent's tasks were checked when it submitted them.
    decision = charter_rules.evaluate_policy(peer, body.kind, to, by_user=True)
    if decision.verdict != "approve":
        if decision.verdict != "forbidden":
            peer.home.sent.add([item], to, peer.clock.wall_ms())
            register_attachments(peer, [item])
            if may_wait:
                pushes.defer_item(peer, item.id)
    elif signed.find_refusal_reason(peer, item) is None:
        signed.hold_for_approval(peer, item, to, decision)
        register_attachments(peer, [item])


def flush_outbox(peer: LocalPeer, addresses: Sequence[str], *, in_background: bool = False) -> None:
    """Deliver the messages queued for these addresses without waiting for the next tick.

    If the shared folder is unavailable or the local peer is halted, the messages stay queued.

    Args:
        peer: The local peer.
        addresses: The recipients. A push takes the messages for all other recipients along.
        in_background: Whether a running daemon may make the push instead, within seconds. It
            combines the messages of all workers.
    """
    recipients = dict.fromkeys(filter(None, addresses))
    if not recipients:
        return
    with suppress(ShareError, HumanNeededError):
        if not get_batching(peer.share).is_rate_limited:
            refresh_documents(peer)
            for address in recipients if get_authorization(peer).may_act else ():
                with suppress(ShareError):
                    send_and_announce(peer, address)
        elif not (
            peer.is_ticking or (in_background and lock.is_held(peer.folder, lock.DAEMON_LOCK))
        ):
            push_urgent_items(peer)
