"""The worker's main loop: recover orphaned tasks, lock a slot, then claim and run tasks.

Each slot has a lock that the kernel releases when its worker exits for any reason. A running task
whose slot is unlocked is therefore orphaned, so no task runs twice at once and none is lost.
`methods` runs a task, and `attempt` stops it after a halt or cancellation. The merge queues run in
a thread beside the slot.

A dead worker's attempt at a shared task is resumed under the same lease, in the same directory.
Requeueing it could move it to a machine that has neither its files nor its agent's session.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer.bus.mail.updates import flush_outbox
from peer.channels.scan import is_scan_due
from peer.coding.forge.schedule import is_poll_due
from peer.coding.tasks.budgets import limits
from peer.coding.tasks.dispatch import assign, assignee
from peer.coding.tasks.dispatch.launcher import (
    MAX_IDLE_WAIT_MS,
    find_builtin_task,
    has_startable_task,
    list_free_merge_queues,
    start_parallel_worker,
    start_worker,
    update_inhibitor,
)
from peer.coding.tasks.dispatch.shell_logins import wait_with_login
from peer.coding.tasks.learning import feedback, lessons
from peer.coding.tasks.lifecycle import faults, merge_state, transitions
from peer.coding.tasks.lifecycle.incidents import record_incident
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.policy import permissions
from peer.coding.tasks.policy.blockers import find_work_blocker
from peer.coding.tasks.state_keys import RESUMED_LEASES
from peer.coding.tasks.storage.rows import AWAITING_SLOT, Task
from peer.coding.tasks.storage.slots import list_worker_slots
from peer.coding.tasks.storage.statistics import summarize_watched_tasks
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.worker_files import (
    WAITING_LOCK,
    list_open_workspaces,
    slot_lock_name,
)
from peer.coding.tasks.submission import submit
from peer.coding.tasks.transfer import artifacts
from peer.coding.tasks.turns.supervision import stop_with_agent
from peer.coding.tasks.worker.attempt import format_attempt_id
from peer.coding.tasks.worker.fault_handling import repeat_after_faults
from peer.coding.tasks.worker.merge_thread import MergeQueueThread
from peer.coding.tasks.worker.methods import make_task_runner
from peer.coding.tasks.worker.orphans import clean_up_attempts
from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.processes.child_process import kill_leftover_processes
from peer.home.processes.departure import DEPARTURE_REASON, is_departing
from peer.platform.sleep import SleepInhibitor
from peer.trust.approvals.kinds import withdraw_obsolete_approvals
from peer.trust.governance.squads import is_pool_worker
from peer.trust.members import list_inbox_machines

TaskRunner = Callable[[LocalPeer, Task], AttemptOutcome]
_CHECK_INTERVAL_MS = 1_000
_WAIT_INTERVAL_MS = 1_000

MAX_RESUMPTIONS = 3  # For each attempt, because the task itself may be killing its worker.
_MAX_REMEMBERED = 200


def run_worker(peer: LocalPeer, make_runner: Callable[[int], TaskRunner]) -> int:
    """Run tasks until none can start within the next hour, and return the number of attempts.

    The worker keeps the machine awake. If that works, one worker also stays until no task is
    delayed or on another peer.

    Args:
        peer: The local peer.
        make_runner: Returns the function that runs tasks in a given slot.
    """
    inhibitor = SleepInhibitor()
    merge_thread = MergeQueueThread(peer, _dispatch_tasks)

    def make_awake_runner(slot: int) -> TaskRunner:
        runner = make_runner(slot)

        def run_awake(peer: LocalPeer, task: Task) -> AttemptOutcome:
            update_inhibitor(peer, inhibitor)
            merge_thread.wake()  # The previous attempt's result lands while this one runs.
            if task.options.repo or task.is_replica or task.options.is_remote:
                start_parallel_worker(peer)
            if uses_agent(peer, task.method):  # For quick tasks, a long queue would be slow.
                _update_other_machines(peer)
            return runner(peer, task)

        return run_awake

    try:
        return _run_until_idle(peer, make_awake_runner, inhibitor, merge_thread)
    finally:
        merge_thread.stop()
        inhibitor.release()


def _dispatch_tasks(peer: LocalPeer) -> None:
    flush_outbox(peer, assign.dispatch_pending(peer), in_background=True)
    lessons.publish_lessons_now(peer)


def _run_until_idle(
    peer: LocalPeer,
    make_runner: Callable[[int], TaskRunner],
    inhibitor: SleepInhibitor,
    merge_thread: MergeQueueThread,
) -> int:
    total = 0
    while True:
        faults.review_fault(peer)
        recover_orphaned_tasks(peer)
        artifacts.unpack_all(peer)
        if is_poll_due(peer):  # A poll may add or cancel tasks, so it precedes their dispatch.
            from peer.coding.forge.polling.poll import poll_forges

            poll_forges(peer)
        _dispatch_tasks(peer)
        count = _run_in_free_slot(peer, make_runner)
        total += count or 0
        merge_thread.wake()
        _notify_user(peer)
        if list_open_workspaces(peer):
            from peer.coding.code.workspace.cleanup import release_workspaces

            release_workspaces(peer)
        if merge_thread.is_busy:
            update_inhibitor(peer, inhibitor)
        if merge_thread.wait_for_step():
            continue
        _update_other_machines(peer)
        if not find_work_blocker(peer) and wait_with_login(peer):
            continue
        if count is None:
            return total  # Other workers hold all slots.
        has_work = has_startable_task(peer) or assign.has_dispatchable_task(peer)
        if has_work and not find_work_blocker(peer):
            continue  # A task arrived during the exit, or was waiting for a free slot.
        if not _wait_for_due_task(peer, inhibitor):
            if inhibitor.is_active and peer.is_outdated():
                start_worker(peer)  # The successor reads the new settings.
            return total


def _run_in_free_slot(peer: LocalPeer, make_runner: Callable[[int], TaskRunner]) -> int | None:
    for slot in list_worker_slots(peer):
        with lock.try_acquire(peer.folder, slot_lock_name(slot)) as is_locked:
            if is_locked:
                return run_slot(peer, slot, make_runner(slot))
    return None


def run_slot(peer: LocalPeer, slot: int, runner: TaskRunner) -> int:
    """Claim and run tasks until none is ready, and return the number of attempts.

    A slot is one of the numbered places for running tasks in parallel; it runs one at a time.

    Args:
        peer: The local peer.
        slot: A slot whose lock this process holds.
        runner: The function that runs one attempt.
    """
    count = 0
    checked_ms = -_CHECK_INTERVAL_MS
    while True:
        now_ms = peer.clock.monotonic_ms()
        if now_ms - checked_ms >= _CHECK_INTERVAL_MS:
            if find_work_blocker(peer) or slot not in list_worker_slots(peer):
                return count
            submit.enqueue_due_tasks(peer)
            checked_ms = now_ms
        task = _claim_task(peer, slot)
        if task is None:
            return count
        if task.state == "cancelled":  # The runner then only saves its files.
            _run_and_commit(peer, task, make_task_runner(slot))
            continue
        if not _start_attempt(peer, task):
            continue
        task = task._replace(cost_limit=peer.home[TaskStore].get_by_row_id(task.row_id).cost_limit)
        _run_and_commit(peer, task, runner)
        if task.leaves_lesson:
            lessons.publish_lessons_now(peer)
        _notify_user(peer)
        count += 1


def _run_and_commit(peer: LocalPeer, task: Task, runner: TaskRunner) -> None:
    repeat_after_faults(peer, task, partial(commit_outcome, peer, task, runner(peer, task)))
    assign.sync_tasks(peer, [task], in_background=True)


def _start_attempt(peer: LocalPeer, task: Task) -> bool:
    """Return whether a claimed task may run. Otherwise it has been held, failed or cancelled."""
    if not permissions.authorize_start(peer, task):
        assign.sync_tasks(peer, [task], in_background=True)
        return False
    if stopped := stop_with_agent(peer, task):
        commit_outcome(peer, task, stopped)
        return False
    if task.uses_daily_budget and not _reserve_daily_portion(peer, task):
        return False
    assignee.report_start(peer, task)
    return True


def _claim_task(peer: LocalPeer, slot: int) -> Task | None:
    task_id = ""
    with peer.home.transaction(durable=False):
        if faults.get_fault(peer):
            peer.home[TaskStore].promote_due(peer.clock.wall_ms())
            if not (task_id := find_builtin_task(peer)):
                return None
        return merge_state.claim_task(peer, slot, task_id)


def _reserve_daily_portion(peer: LocalPeer, task: Task) -> bool:
    """Reserve a portion of the daily budget for a task that a worker has just claimed.

    Returns:
        False if the task must not run now. It has then been postponed until there is money, or
        failed because it has cost too much.
    """
    if not uses_agent(peer, task.method):
        return True
    with peer.home.transaction():
        unfunded = task._replace(cost_limit=0)
        if budget := limits.find_exhausted_budget(peer, unfunded):
            if budget.refills:
                until_ms = peer.clock.wall_ms() + budget.retry_ms
                transitions.release_task(
                    peer, task, budget.exhausted_reason, until_ms, reason_code=budget.reason_code
                )
            else:
                transitions.fail_attempt(peer, task, budget.exhausted_reason, is_permanent=True)
            return False
        limits.reserve_portion(peer, task)
    return True


def _notify_user(peer: LocalPeer) -> None:
    """Report the end of work at once, because without the service the next tick may be far off."""
    if summarize_watched_tasks(peer.home.db)[0] and not find_work_blocker(peer):
        from peer.agents.requests.waits import push_reports

        push_reports(peer)
    if is_scan_due(peer):
        from peer.interfaces.chat.sync import send_due

        send_due(peer)


def _update_other_machines(peer: LocalPeer) -> None:
    """Send the listings at once, because the next tick may be minutes away."""
    has_readers = not is_pool_worker(peer.name) and len(list_inbox_machines(peer)) > 1
    if has_readers and not find_work_blocker(peer):
        from peer.agents.requests.waits import push_listings

        push_listings(peer)


def recover_orphaned_tasks(peer: LocalPeer) -> None:
    """Kill the leftover processes of dead workers, and finish or requeue their tasks.

    The workers of all slots (places for parallel tasks) are checked, because no other worker may
    ever use the dead worker's slot.
    """
    clean_up_attempts(peer)
    withdraw_obsolete_approvals(peer)
    slots = {running.slot or 0 for running in peer.home[TaskStore].list_running()}
    if not find_work_blocker(peer):
        slots.discard(AWAITING_SLOT)  # Another worker may resume such a task at any moment.
    for slot in sorted(slots):
        with lock.try_acquire(peer.folder, slot_lock_name(slot)) as is_orphaned:
            for task in peer.home[TaskStore].list_running(slot) if is_orphaned else ():
                kill_leftover_processes(peer.folder, format_attempt_id(peer, task))
                # Reload the task, because its agent may have submitted a result until it was
                # killed.
                recover_task(peer, peer.home[TaskStore].get_by_row_id(task.row_id))
                flush_outbox(peer, [task.coordinator])


def recover_task(peer: LocalPeer, task: Task) -> None:
    """Apply a dead worker's question, or a finished result; else resume or requeue its task."""
    feedback.publish_verdicts(peer, task)
    if task.state == "cancelled":
        if not resume_attempt(peer, task):
            commit_outcome(peer, task, AttemptOutcome(error="its work was not saved"))
    elif task.result is not None and not task.options.needs_postprocessing:
        transitions.finish_attempt(peer, task, task.result, task.result_metadata)
    elif task.question is not None and not (task.is_replica or task.options.is_remote):
        # The agent must not continue without the answer. Its files stay in its directory.
        transitions.pause_for_answer(peer, task, task.question, task.result_metadata)
    elif not resume_attempt(peer, task):
        transitions.interrupt_attempt(peer, task, "interrupted")


def commit_outcome(peer: LocalPeer, task: Task, outcome: AttemptOutcome) -> None:
    """Requeue, fail, pause or finish a task according to an attempt's outcome.

    Args:
        peer: The local peer.
        task: The task as it was when the attempt started. Nothing changes if that attempt is no
            longer current.
        outcome: The attempt's outcome.
    """
    feedback.publish_verdicts(peer, task)
    if outcome.error and is_departing(peer.folder):  # A shutdown also ends setup and git.
        outcome = AttemptOutcome(error=f"{peer.name} {DEPARTURE_REASON}", retry_at_ms=0)
        with peer.home.transaction():
            record_incident(peer, task, "departure", f"{DEPARTURE_REASON} during its work")
    with peer.home.transaction():
        current = peer.home[TaskStore].get_by_row_id(task.row_id)
        if current.is_saving and current.slot == task.slot:
            _end_cancelled_attempt(peer, task, outcome)
        elif task.state != "cancelled":
            is_carried = current.carried_term and current.continues(task)
            _apply_outcome(peer, current if is_carried else task, outcome)


def _end_cancelled_attempt(peer: LocalPeer, task: Task, outcome: AttemptOutcome) -> None:
    """Have a worker save an attempt that has just stopped, or record that it has done so."""
    if task.state != "cancelled" or outcome.retry_at_ms is not None:
        peer.home[TaskStore].update(task.row_id, slot=AWAITING_SLOT)
    else:
        peer.home[TaskStore].update(task.row_id, result_metadata=outcome.metadata)
        transitions.end_saving(peer, task, outcome.error)


def _apply_outcome(peer: LocalPeer, task: Task, outcome: AttemptOutcome) -> None:
    has_other_workers = task.options.squad and not task.options.on and task.is_coordinated_here
    is_local_fault = outcome.reason_code == "machine_fault" and task.is_coordinated_here
    if outcome.reason_code == "limit_exceeded":
        transitions.fail_at_limit(peer, task, outcome.error)
    elif is_local_fault or (outcome.retry_at_ms and has_other_workers):
        transitions.requeue_declined_task(
            peer, task, peer.address, outcome.error, outcome.reason_code
        )
    elif outcome.retry_at_ms is not None:
        transitions.release_task(
            peer, task, outcome.error, outcome.retry_at_ms, reason_code=outcome.reason_code
        )
    elif outcome.error and task.is_coordinated_here and limits.has_spent_local_portion(peer, task):
        transitions.fail_budgeted_attempt(peer, task, outcome.error, is_spent=True)
    elif outcome.error:
        transitions.fail_attempt(peer, task, outcome.error, is_permanent=outcome.is_permanent)
    elif outcome.question:
        transitions.pause_for_answer(peer, task, outcome.question, outcome.metadata)
    else:
        transitions.finish_attempt(peer, task, outcome.result, outcome.metadata)


def _wait_for_due_task(peer: LocalPeer, inhibitor: SleepInhibitor) -> bool:
    """Wait until a task can start.

    Returns:
        False if another worker is waiting, or if no task starts soon and this worker is not keeping
        the machine awake. Also False once such a worker is outdated, since it may wait for days.
    """
    with lock.try_acquire(peer.folder, WAITING_LOCK) as is_locked:
        while is_locked:
            now_ms = peer.clock.wall_ms()
            due_ms = peer.home[TaskStore].get_next_due_ms(now_ms)
            is_due_soon = due_ms is not None and due_ms <= now_ms + MAX_IDLE_WAIT_MS
            if find_work_blocker(peer):
                return False
            if update_inhibitor(peer, inhibitor):
                if peer.is_outdated():
                    return False
            elif not is_due_soon:
                return False
            if (due_ms is not None and due_ms <= now_ms) or has_startable_task(peer):
                return True
            if list_free_merge_queues(peer):
                return True
            sleep_ms(_WAIT_INTERVAL_MS)
    return False


def resume_attempt(peer: LocalPeer, task: Task) -> bool:
    """Offer an orphaned attempt to the local workers, or return False if it must be requeued."""
    is_shared = task.is_replica or task.is_foreign or task.options.is_remote
    if not task.is_saving and (not is_shared or find_work_blocker(peer)):
        return False
    if task.slot == AWAITING_SLOT:
        return True
    home = peer.home
    with home.transaction():
        current = home[TaskStore].get_by_row_id(task.row_id)
        is_current = (current.state == "running" or current.is_saving) and current.continues(task)
        resumed = (home.state.get(RESUMED_LEASES) or "").split()[-_MAX_REMEMBERED:]
        if not is_current or resumed.count(task.lease_id) >= MAX_RESUMPTIONS:
            return False
        home.state.put(RESUMED_LEASES, " ".join([*resumed, task.lease_id]))
        home[TaskStore].update(task.row_id, slot=AWAITING_SLOT)
        record_incident(peer, current, "restart", "restarted and resumed its work")
    return True
