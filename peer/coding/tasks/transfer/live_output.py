"""Show the output of another peer's running attempt to the task's submitter.

While its user looks, the submitter sends `watch` to the worker every few seconds. The worker's tick
answers each with an `output` that holds the last lines of the log. The attempt's final log replaces
them. Live output is expendable, so other messages about tasks keep their share of the pages.
"""

from __future__ import annotations

from contextlib import suppress

from peer.bus.mail.updates import flush_outbox, send_update
from peer.coding.tasks.lifecycle import updates
from peer.coding.tasks.state_keys import OUTPUT_REQUESTED_AT
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import get_task_dir
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.transfer import attempt_logs
from peer.coding.tasks.transfer.publish import THROTTLE_PAGES
from peer.coding.tasks.wire.task_messages import TaskEvent
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from soma_protocol.messages import Item
from soma_protocol.records import replace
from soma_registry.batch import get_batching

ACTIONS = ("watch", "output")
MAX_OPEN_PAGES = THROTTLE_PAGES * 3 // 4
_INTERVAL_MS = 4_000
_PUSH_INTERVAL_MS = 30_000  # On a git remote, each message is a push.
_RETRY_INTERVALS = 4  # After these, a request is repeated and its output is no longer current.


def find_remote_worker(peer: LocalPeer, task: Task) -> str | None:
    """Return the address of the other peer that is running a task, if there is one."""
    is_remote = task.state == "running" and task.assignee and task.assignee != peer.address
    return str(task.assignee) if is_remote else None


def request_output(peer: LocalPeer, task: Task) -> bool:
    """Ask a task's worker for live output, unless it was just asked.

    Call this repeatedly while the user watches, outside a transaction. Ticks receive the output,
    and `attempt_logs.read_log_tail` includes it.

    Returns:
        The result of `is_output_current`.
    """
    worker = find_remote_worker(peer, task)
    key = OUTPUT_REQUESTED_AT[task.id]
    if worker and task.is_own and _may_send(peer, worker):
        requested_at = peer.home.state.get(key)
        intervals = 1 if _get_arrival_ms(peer, task) >= requested_at else _RETRY_INTERVALS
        if not _is_recent(peer, requested_at, intervals):
            event = TaskEvent(task=task.id, term=task.term, attempt=task.attempt, action="watch")
            with peer.home.transaction():
                peer.home.state.put(key, peer.clock.wall_ms())
                send_update(peer, worker, event)
            flush_outbox(peer, [worker], in_background=True)
    return is_output_current(peer, task)


def is_output_current(peer: LocalPeer, task: Task) -> bool:
    """Return False if another peer runs a task and has not sent its output recently."""
    if find_remote_worker(peer, task) is None:
        return True
    return _is_recent(peer, _get_arrival_ms(peer, task), _RETRY_INTERVALS)


def describe_delay(peer: LocalPeer, task: Task) -> str:
    """Tell a watching user why a task's output is not current, or return "" if it is."""
    worker = find_remote_worker(peer, task)
    if worker is None or is_output_current(peer, task):
        return ""
    if task.is_foreign or not _may_send(peer, worker):
        return f"cannot ask {peer.short_name(worker)} for live output; its log arrives at the end"
    return f"waiting for live output from {peer.short_name(worker)}"


def receive_event(peer: LocalPeer, item: Item, event: TaskEvent) -> None:
    """Answer the submitter's `watch`, or store the worker's `output`, inside a transaction."""
    peer.home.attachments.release([item.id])
    if peer.folder is None or not peer.home[TaskStore].exists(event.task):
        return
    task = peer.home[TaskStore].get(event.task)
    if (task.state, task.attempt) != ("running", event.attempt):
        return
    author = item.head.author
    folder = get_task_dir(peer, task.id)
    with suppress(OSError):  # On a full disk, the user still sees the task's state.
        if event.action == "output" and author == task.assignee:
            preview = attempt_logs.Preview(task.attempt, peer.clock.wall_ms(), event.text)
            attempt_logs.store_preview(folder, preview)
        elif event.action == "watch" and author == task.submitter and _may_send(peer, author):
            log = attempt_logs.read_running_log(folder, open_detector(peer, task).mask)
            output = TaskEvent(task=task.id, term=task.term, attempt=task.attempt, action="output")
            send_update(peer, author, replace(output, text=updates.truncate_for_message(log)))


def _may_send(peer: LocalPeer, address: str) -> bool:
    """Return whether a message needs no steward's approval, and crowds out no other message."""
    authorization = get_authorization(peer)
    return (
        authorization.may_act
        and ("@" in peer.short_name(address) or authorization.admits(address))
        and peer.home.sent.count_open_pages(address) < MAX_OPEN_PAGES
        and evaluate_policy(peer, TaskEvent.kind, address, by_user=True).verdict
        not in ("approve", "forbidden")
    )


def _get_arrival_ms(peer: LocalPeer, task: Task) -> int:
    preview = attempt_logs.load_preview(get_task_dir(peer, task.id)) if peer.folder else None
    return preview.received_at if preview and preview.attempt == task.attempt else 0


def get_interval_ms(peer: LocalPeer) -> int:
    """Return the time between two requests for live output."""
    return _PUSH_INTERVAL_MS if get_batching(peer.share).is_rate_limited else _INTERVAL_MS


def _is_recent(peer: LocalPeer, time_ms: int, intervals: int) -> bool:
    return 0 <= peer.clock.wall_ms() - time_ms < intervals * get_interval_ms(peer)
