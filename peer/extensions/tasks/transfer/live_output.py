"""Send the output of a running attempt to the peers that watch it.

A watcher sends `watch` to the worker, and renews that request while its user looks. The worker's
tick stores the request, and the attempt answers with `output` until it expires. Without a request,
nothing is sent or written. A request covers one attempt, so the watcher asks again after a retry.

Live output is expendable: lines are skipped rather than queued, and other messages about tasks keep
their share of the pages. The attempt's final log replaces it (`attempt_logs.Preview`).
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import Any, NamedTuple

from peer.extensions.tasks.archives import pack_archive, unpack_archive
from peer.extensions.tasks.lifecycle import updates
from peer.extensions.tasks.policy.notifiers import may_watch
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.task_paths import get_task_dir
from peer.extensions.tasks.transfer import attempt_logs
from peer.extensions.tasks.transfer.publish import THROTTLE_PAGES
from peer.extensions.tasks.wire.task_messages import TaskEvent
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.delivery.tick_lock import SHARE_TIMEOUT_MS
from peer.kernel.mail.attachments import AttachmentSource, join_attachments, store_attachments
from peer.kernel.storage.paths import make_private_folder, write_private
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from soma_protocol.errors import SomaError
from soma_protocol.messages import Item
from soma_registry.batch import get_batching

ACTIONS = ("watch", "output")
MAX_OPEN_PAGES = THROTTLE_PAGES * 3 // 4
_MAX_ARCHIVE_BYTES = 4 * attempt_logs.MAX_INCREMENT_BYTES
_REQUEST = "watch.json"  # In the watcher's directory of the task: its latest request.
_WATCHERS = "watchers.json"  # In the worker's: the latest request of each watcher.


class Pace(NamedTuple):
    """The minimum time between two increments, and the time for which a request is valid."""

    interval_ms: int
    lifetime_ms: int


FAST_PACE = Pace(2_000, 60_000)
SLOW_PACE = Pace(20_000, 180_000)  # Each message is a push, or passes through bridges.


def find_remote_worker(peer: LocalPeer, task: Task) -> str | None:
    """Return the address of the other peer that is running a task, if there is one."""
    is_remote = task.state == "running" and task.assignee and task.assignee != peer.address
    return str(task.assignee) if is_remote else None


def request_output(peer: LocalPeer, task: Task) -> bool:
    """Ask a task's worker for live output, unless a recent request is still valid.

    Call this repeatedly while the user watches, outside a transaction. Ticks receive the output,
    and `attempt_logs.read_log_tail` includes it.

    Returns:
        The result of `is_output_current`.
    """
    worker = find_remote_worker(peer, task)
    if worker and peer.folder and may_watch(peer, task, peer.address) and _may_send(peer, worker):
        with suppress(OSError):  # On a full disk, the user still sees the task's state.
            _renew_request(peer, task, worker)
    return is_output_current(peer, task)


def is_output_current(peer: LocalPeer, task: Task) -> bool:
    """Return False if another peer runs a task and has not answered a request that is valid."""
    worker = find_remote_worker(peer, task)
    if worker is None:
        return True
    age_ms = peer.clock.wall_ms() - _load_preview(peer, task, worker).requested_at
    return 0 <= age_ms < _choose_pace(peer, worker).lifetime_ms


def describe_delay(peer: LocalPeer, task: Task) -> str:
    """Tell a watching user why a task's output is not current, or return "" if it is."""
    worker = find_remote_worker(peer, task)
    if worker is None or is_output_current(peer, task):
        return ""
    if not may_watch(peer, task, peer.address):
        return "only the submitter's machines get live output"
    if not _may_send(peer, worker):
        return f"cannot ask {peer.short_name(worker)} for live output; its log arrives at the end"
    return f"waiting for live output from {peer.short_name(worker)}"


def _renew_request(peer: LocalPeer, task: Task, worker: str) -> None:
    now_ms = peer.clock.wall_ms()
    pace = _choose_pace(peer, worker)
    preview = _load_preview(peer, task, worker)
    subject = [worker, task.term, task.attempt]
    previous = _load_file(peer, task, _REQUEST)
    retry_ms = 3 * pace.interval_ms  # A request can overtake the assignment.
    if previous.get("subject") == subject:
        is_answered = preview.requested_at == previous["at"]
        delay_ms = pace.lifetime_ms // 2 if is_answered else previous["retry_ms"]
        if 0 <= now_ms - previous["at"] < delay_ms:
            return
        if not is_answered:
            retry_ms = min(2 * delay_ms, 5 * pace.lifetime_ms)
    _store_file(peer, task, _REQUEST, {"subject": subject, "at": now_ms, "retry_ms": retry_ms})
    data = {"at": now_ms, "start": list(preview.end)}
    event = TaskEvent(task=task.id, term=task.term, attempt=task.attempt, action="watch", data=data)
    _send_event(peer, worker, event, {})


def receive_event(peer: LocalPeer, item: Item, event: TaskEvent) -> str | None:
    """Store a `watch` or an `output` inside a transaction, or return the reason to refuse it."""
    try:
        if peer.folder is None or not peer.home[TaskStore].exists(event.task):
            return None
        task = peer.home[TaskStore].get(event.task)
        if type(event.data.get("at")) is not int or not _are_offsets(event.data.get("start")):
            return f"task {task.id[:8]}: the action {event.action} has invalid data"
        if event.action == "watch":
            return _store_request(peer, task, item.head.author, event)
        return _store_output(peer, task, item, event)
    except (OSError, SomaError) as error:
        return f"task {event.task[:8]}: cannot store the action {event.action}: {error}"
    finally:
        peer.home.attachments.release([item.id])


def _are_offsets(value: object) -> bool:
    return isinstance(value, list) and [type(offset) for offset in value] == [int, int]


def _store_request(peer: LocalPeer, task: Task, author: str, event: TaskEvent) -> str | None:
    if not may_watch(peer, task, author):
        return f"task {task.id[:8]}: {author} may not watch its output"
    request = {
        "attempt": event.attempt,
        "at": event.data["at"],
        "start": event.data["start"],
        "received_at": peer.clock.wall_ms(),
    }
    _store_file(peer, task, _WATCHERS, _load_file(peer, task, _WATCHERS) | {author: request})
    return None


def _store_output(peer: LocalPeer, task: Task, item: Item, event: TaskEvent) -> str | None:
    worker = item.head.author
    is_current = (find_remote_worker(peer, task), task.attempt) == (worker, event.attempt)
    if not (is_current and _load_file(peer, task, _REQUEST)):
        return None  # The end of an attempt can overtake its output.
    files = item.head.attachments
    is_oversized = sum(file.size for file in files) > _MAX_ARCHIVE_BYTES
    if is_oversized or not _are_offsets(event.data.get("end")):
        return f"task {task.id[:8]}: the live output is invalid or too long"
    members = unpack_archive(join_attachments(peer, files), _MAX_ARCHIVE_BYTES) if files else {}
    attempt_logs.extend_preview(
        get_task_dir(peer, task.id),
        _load_preview(peer, task, worker)._replace(requested_at=event.data["at"]),
        attempt_logs.Increment(event.data["start"], event.data["end"], members),
    )
    return None


class _Cursor(NamedTuple):
    """A watcher's last answered request, the end of its output, and when that was sent."""

    requested_at: int | None
    end: list[int]
    sent_ms: int


class OutputSender:
    """Answers the requests to watch one attempt on this machine."""

    def __init__(self, peer: LocalPeer, task: Task) -> None:
        self._peer = peer
        self._name = attempt_logs.name_attempt(task.term, task.attempt)
        self._cursors: dict[str, _Cursor] = {}

    def send_due(self, task: Task) -> None:
        """Send the increments that are due. A failure does not disturb the attempt."""
        with suppress(OSError, SomaError):
            for watcher, request in _load_file(self._peer, task, _WATCHERS).items():
                if self._is_due(task, watcher, request):
                    self._send_increment(task, watcher, request)

    def _is_due(self, task: Task, watcher: str, request: dict[str, Any]) -> bool:
        peer = self._peer
        pace = _choose_pace(peer, watcher)
        cursor = self._cursors.get(watcher)
        return (
            request["attempt"] == task.attempt
            and 0 <= peer.clock.wall_ms() - request["received_at"] < pace.lifetime_ms
            and (cursor is None or peer.clock.monotonic_ms() - cursor.sent_ms >= pace.interval_ms)
            and may_watch(peer, task, watcher)
            and _may_send(peer, watcher)
        )

    def _send_increment(self, task: Task, watcher: str, request: dict[str, Any]) -> None:
        peer = self._peer
        cursor = self._cursors.get(watcher, _Cursor(None, request["start"], 0))
        increment = attempt_logs.read_increment(get_task_dir(peer, task.id), self._name, cursor.end)
        if not increment.members and cursor.requested_at == request["at"]:
            return
        self._cursors[watcher] = _Cursor(request["at"], increment.end, peer.clock.monotonic_ms())
        data = {"at": request["at"], "start": increment.start, "end": increment.end}
        event = TaskEvent(
            task=task.id, term=task.term, attempt=task.attempt, action="output", data=data
        )
        _send_event(peer, watcher, event, attempt_logs.mask_logs(peer, task, increment.members))


def _send_event(peer: LocalPeer, address: str, event: TaskEvent, members: dict[str, bytes]) -> None:
    source = AttachmentSource("output", lambda: [pack_archive(members)])
    files = store_attachments(peer, [source], address) if members else ()
    with peer.home.transaction():
        updates.send_update(peer, address, event, files=files)
    if not (peer.is_ticking or get_batching(peer.share).is_rate_limited):
        peer = peer.with_deadline(peer.clock.monotonic_ms() + SHARE_TIMEOUT_MS)
    updates.flush_outbox(peer, [address], in_background=True)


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


def _choose_pace(peer: LocalPeer, address: str) -> Pace:
    is_costly = get_batching(peer.share).is_rate_limited or "@" in peer.short_name(address)
    return SLOW_PACE if is_costly else FAST_PACE


def _load_preview(peer: LocalPeer, task: Task, worker: str) -> attempt_logs.Preview:
    """Return the current attempt's preview. A running attempt keeps it in the next term."""
    preview = attempt_logs.load_preview(get_task_dir(peer, task.id)) if peer.folder else None
    if preview and (preview.worker, preview.attempt) == (worker, task.attempt):
        return preview
    return attempt_logs.Preview(worker, task.term, task.attempt)


def _load_file(peer: LocalPeer, task: Task, name: str) -> dict[str, Any]:
    try:
        with open(os.path.join(get_task_dir(peer, task.id), name), "rb") as file:
            return dict(json.load(file))
    except (FileNotFoundError, ValueError):
        return {}


def _store_file(peer: LocalPeer, task: Task, name: str, content: dict[str, Any]) -> None:
    folder = get_task_dir(peer, task.id)
    make_private_folder(folder)
    write_private(os.path.join(folder, name), json.dumps(content).encode())
