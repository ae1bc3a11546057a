"""Wait until tasks have started or ended. Meanwhile, tick and restart a worker that has died."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from peer.coding.code.results import offer_results
from peer.coding.tasks import syncing
from peer.coding.tasks.dispatch.launcher import start_worker
from peer.coding.tasks.progress.assess import assess_progress
from peer.coding.tasks.progress.start import StartStatus, assess_start
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.session_tasks import mark_seen_by_caller
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.views.progress import list_progress_items
from peer.coding.tasks.views.tasks import summarize_task
from peer.coding.tasks.wire.tasks import SETTLED_STATES
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.service.tick.request import request_tick
from soma_protocol.errors import SomaError, TimedOutError
from soma_protocol.records import replace

_MAIL_CHECK_INTERVAL_MS = 2_000
_WORKER_CHECK_INTERVAL_MS = 10_000


def wait_for_task(peer: LocalPeer, id: str, seconds: float) -> TaskSummary:
    """Wait for one task as `wait_for_tasks` does, and return its new state."""
    return wait_for_tasks(peer, [id], seconds)[0]


def wait_for_tasks(
    peer: LocalPeer,
    ids: Sequence[str],
    seconds: float,
    *,
    on_change: Callable[[TaskSummary], object] | None = None,
    on_stall: Callable[[str], object] = lambda message: None,
) -> list[TaskSummary]:
    """Block until none of some tasks can continue without a person, and return their new states.

    Args:
        peer: The submitter.
        ids: The IDs of the tasks.
        seconds: The timeout.
        on_change: Called with the first active task at the start, and whenever it has changed.
        on_stall: Called with a message for each new cause that stalls that task.

    Raises:
        TimedOutError: A task has not finished in time. It keeps running.
    """
    started_ms = worker_checked_ms = peer.clock.monotonic_ms()
    mail_checked_ms = started_ms - _MAIL_CHECK_INTERVAL_MS
    active: list[Task] = []
    stamp: object = None
    stall = None
    while True:
        if (current := peer.home.db.get_change_stamp("task")) != stamp:
            stamp, previous, active = current, active[:1], _list_active(peer, ids)
            if not active:
                break
            if on_change and active[:1] != previous:
                on_change(summarize_task(peer, active[0]))
        now_ms = peer.clock.monotonic_ms()
        if now_ms - started_ms >= seconds * 1000:
            raise _describe_timeout(peer, active)
        if now_ms - worker_checked_ms >= _WORKER_CHECK_INTERVAL_MS:
            worker_checked_ms = now_ms
            start_worker(peer)
            progress = assess_progress(peer, active[0])
            cause = (progress.code, progress.machine) if progress.state == "stalled" else None
            if cause not in (None, stall):
                on_stall(f"task {active[0].id[:8]} is stalled: {progress.reason}; still waiting")
            stall = cause
        is_remote = any(task.options.is_remote or task.state == "reviewing" for task in active)
        if (
            is_remote or any(task.origin.awaits for task in active)
        ) and now_ms - mail_checked_ms >= _MAIL_CHECK_INTERVAL_MS:
            mail_checked_ms = now_ms
            request_tick(peer)
        sleep_ms(syncing.POLL_INTERVAL_MS)
    tasks = [*map(peer.home[TaskStore].get, ids)]
    offer_results(peer, tasks)
    mark_seen_by_caller(peer, tasks)
    return [summarize_task(peer, task) for task in tasks]


def _list_active(peer: LocalPeer, ids: Sequence[str]) -> list[Task]:
    """Return the tasks that wait neither for a person nor for another of these tasks."""
    store = peer.home[TaskStore]
    tasks = [*map(store.get, ids)]
    unfinished_ids = {task.id for task in tasks if not task.is_finished}
    return [
        task
        for task in tasks
        if not _is_finished_or_blocked(task)
        and unfinished_ids.isdisjoint(other.id for other in store.list_dependencies(task))
    ]


def _is_finished_or_blocked(task: Task) -> bool:
    """Return whether a task has finished or is waiting for a review, answer or approval."""
    if task.pending_action in ("answer", "accept", "reject", "retry"):
        return False  # The state is about to change.
    if task.state == "waiting" and task.is_awaiting_access:
        return True
    return task.state in SETTLED_STATES or (
        task.state == "waiting" and bool(task.awaiting_approval)
    )


def _describe_timeout(peer: LocalPeer, active: Sequence[Task]) -> TimedOutError:
    if item := next(list_progress_items(peer, active), None):
        return TimedOutError(item.text, item.remedy)
    short_id = active[0].id[:8]
    if active[0].plan:
        return TimedOutError("the plan has not finished yet", "see `peer task list`")
    return TimedOutError(
        f"task {short_id} has not finished yet",
        f"follow it with `peer task log --follow {short_id}`",
    )


def wait_for_start(
    peer: LocalPeer,
    ids: Sequence[str],
    seconds: float,
    on_progress: Callable[[StartStatus, float], object] = lambda status, elapsed_s: None,
) -> StartStatus:
    """Tick until some tasks are accepted and their first checks have passed, or they cannot start.

    Args:
        peer: The submitter.
        ids: The IDs of the tasks.
        seconds: The timeout, after which the returned status `is_pending`.
        on_progress: Called several times a second, with the status and the elapsed seconds.
    """
    started_ms = peer.clock.monotonic_ms()
    is_remote = any(peer.home[TaskStore].get(id).options.is_remote for id in ids)
    refresh_at_ms = poll_at_ms = 0
    problem = None
    while True:
        elapsed_ms = peer.clock.monotonic_ms() - started_ms
        if elapsed_ms >= refresh_at_ms:
            refresh_at_ms = elapsed_ms + _WORKER_CHECK_INTERVAL_MS
            start_worker(peer)
            problem = _try_tick(peer) if is_remote else None  # This also reads heartbeats.
        elif is_remote and elapsed_ms >= poll_at_ms:
            poll_at_ms = elapsed_ms + _MAIL_CHECK_INTERVAL_MS
            syncing.sync_tasks(peer)
        status = assess_start(peer, ids)
        if problem and (status.is_pending or status.stage == "offline"):
            status = replace(status, detail=problem, remedy="see `peer status`")
        # A folder that has just come online may still hold an old heartbeat.
        may_be_stale = status.stage == "offline" and elapsed_ms < _WORKER_CHECK_INTERVAL_MS
        if not (status.is_pending or may_be_stale) or elapsed_ms >= seconds * 1000:
            return status
        on_progress(status, elapsed_ms / 1000)
        sleep_ms(syncing.POLL_INTERVAL_MS)


def _try_tick(peer: LocalPeer) -> str | None:
    """Complete a tick, or return the reason why that is not possible now."""
    try:
        syncing.complete_tick(peer)
    except SomaError as error:
        return str(error)
    return None
