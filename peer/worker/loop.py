"""The loop of a worker: go on with what dead ones left, take a slot, then claim and do tasks.

Rules: each slot has a lock that the kernel frees when its worker ends, however that happens. A
task that is being done in a slot that nobody holds was left, so nothing runs twice and nothing is
forgotten. Not here: how a task is done, and that a halt or its owner ends it (`attempt`).
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core import lock
from peer.core.clock import sleep_ms
from peer.core.context import Context
from peer.storage.tasks import Task
from peer.tasks import auto_answer, dispatch, permissions, queue
from peer.tasks.launcher import MAX_IDLE_WAIT_MS, WAITING_LOCK, list_worker_slots, slot_lock_name
from peer.worker.attempt import find_work_blocker, format_attempt_id
from peer.worker.outcome import AttemptOutcome
from peer.worker.process import kill_leftover_processes

TaskRunner = Callable[[Context, Task], AttemptOutcome]
_CHECK_INTERVAL_MS = 1_000
_WAIT_INTERVAL_MS = 1_000


def run_worker(peer: Context, make_runner: Callable[[int], TaskRunner]) -> int:
    """Do tasks until none is left that can begin within the hour; returns how many ended.

    `do` makes what does them, for a slot.
    """
    done = 0
    _sync_telegram(peer)
    while True:
        recover_orphaned_tasks(peer)
        dispatch.flush_outbox(peer, dispatch.dispatch_pending(peer))
        found = _run_in_free_slot(peer, make_runner)
        if found is None:
            return done  # others are at it
        done += found
        is_more = peer.home.tasks.has_open_task() or dispatch.has_dispatchable_task(peer)
        if is_more and not find_work_blocker(peer):
            continue  # it came when this one was leaving, or waited for a free slot
        if not _wait_for_due_task(peer):
            return done


def _run_in_free_slot(peer: Context, make_runner: Callable[[int], TaskRunner]) -> int | None:
    for slot in list_worker_slots(peer):
        with lock.try_acquire(peer.folder, slot_lock_name(slot)) as mine:
            if mine:
                return run_slot(peer, slot, make_runner(slot))
    return None


def run_slot(peer: Context, slot: int, runner: TaskRunner) -> int:
    """Do tasks in a slot whose lock this process has; returns how many ended."""
    done = 0
    looked = -_CHECK_INTERVAL_MS
    while True:
        now = peer.clock.monotonic_ms()
        if now - looked >= _CHECK_INTERVAL_MS:
            if find_work_blocker(peer) or slot not in list_worker_slots(peer):
                return done
            queue.enqueue_due_tasks(peer)
            looked = now
        with peer.home.transaction(durable=False):
            task = peer.home.tasks.claim(slot, peer.clock.wall_ms())
        if task is None:
            return done
        if task.options.question and not auto_answer.admit_answer_task(peer, task):
            continue
        if not permissions.authorize_start(peer, task):
            continue
        commit_outcome(peer, task, runner(peer, task))
        if task.options.keeper:
            dispatch.flush_outbox(peer, [task.options.keeper])
        if task.options.labels:  # as all have that are told there
            _sync_telegram(peer)
        done += 1


def _sync_telegram(peer: Context) -> None:
    if peer.settings.telegram.chat and not peer.home.state.get_text("moved"):
        from peer.integrations.telegram import sync_telegram

        sync_telegram(peer)


def recover_orphaned_tasks(peer: Context) -> None:
    """What workers were at when they died goes on, or counts where it was handed in.

    In every slot: another worker may never come to the one that had it.
    """
    for slot in sorted({one.slot or 0 for one in peer.home.tasks.list_running()}):
        with lock.try_acquire(peer.folder, slot_lock_name(slot)) as free:
            for task in peer.home.tasks.list_running(slot) if free else ():
                kill_leftover_processes(format_attempt_id(peer, task))
                recover_task(
                    peer, peer.home.tasks.get_by_row_id(task.row_id)
                )  # it may have handed in until then


def recover_task(peer: Context, task: Task) -> None:
    """An attempt ended with its worker: what it handed in counts, else the next one begins."""
    if task.result is not None and not task.options.needs_postprocessing:  # by whoever goes on
        queue.finish_attempt(peer, task, task.result, task.metadata_json)
    else:
        queue.interrupt_attempt(peer, task, "interrupted")


def commit_outcome(peer: Context, task: Task, outcome: AttemptOutcome) -> None:
    """Commit what came of an attempt; nothing where the task is not this attempt's any more."""
    if outcome.retry_at_ms is not None:
        queue.release_task(peer, task, outcome.error, outcome.retry_at_ms)
    elif outcome.error:
        queue.fail_attempt(peer, task, outcome.error, is_permanent=outcome.is_permanent)
    elif outcome.rejection:
        queue.reject_result(peer, task, outcome.result, outcome.metadata, outcome.rejection)
    else:
        queue.finish_attempt(peer, task, outcome.result, outcome.metadata)


def _wait_for_due_task(peer: Context) -> bool:
    """Wait until a task can begin; False: none will soon, or another worker waits for it."""
    with lock.try_acquire(peer.folder, WAITING_LOCK) as mine:
        while mine:
            now = peer.clock.wall_ms()
            coming = peer.home.tasks.get_next_due_ms(now)
            if coming is None or coming > now + MAX_IDLE_WAIT_MS or find_work_blocker(peer):
                return False
            if coming <= now or peer.home.tasks.has_open_task():
                return True
            sleep_ms(_WAIT_INTERVAL_MS)
    return False
