"""Keep a fault of the machine from costing an attempt or a finished agent's work.

An attempt that fails during a fault is handed back. One whose agent has finished keeps its slot and
its lease, and saving is repeated until it works. An attempt that exceeds a limit fails its task.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from peer.coding.tasks.lifecycle import faults, merge_state
from peer.coding.tasks.lifecycle.incidents import list_known_incidents, record_incident
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.worker.attempt import Attempt
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.processes.departure import is_departing
from peer.platform.deletion import delete_tree
from soma_protocol.errors import HomeError, SomaError
from soma_protocol.records import replace

FILLED_DURING_RUN = "ran out of disk space during an attempt"
_POLL_INTERVAL_MS = 1_000
_POLLS_PER_REVIEW = 5
_MAX_POLLS_PER_RETRY = 120
# A task can imitate a fault that no test of the machine confirms, for example with a file's name.
_MAX_UNCONFIRMED_RETRIES = 30  # About 50 minutes.
_MAX_FREE_RUNS = 3


def repeat_after_faults[T](
    peer: LocalPeer,
    task: Task,
    step: Callable[[], T],
    *,
    on_fault: Callable[[], object] = lambda: None,
) -> T:
    """Run a step until it succeeds, or fails although the machine works.

    Args:
        peer: The local peer.
        task: The running task. The step's error is raised once its attempt has been ended.
        step: An operation that can safely be repeated.
        on_fault: Called before each wait.
    """
    polls = 1
    unconfirmed_count = 0
    while True:
        try:
            return step()
        except (OSError, SomaError) as error:
            uses_git = bool(task.options.repo)
            fault = faults.diagnose_failure(peer, error, uses_git=uses_git, uses_sandbox=uses_git)
            unconfirmed_count += not faults.get_fault(peer)
            if not fault or unconfirmed_count > _MAX_UNCONFIRMED_RETRIES:
                raise
            faults.record_fault_incident(peer, task, fault)
            with suppress(HomeError):
                on_fault()
            if not _wait_for_repair(peer, task, polls):
                raise
        polls = min(2 * polls, _MAX_POLLS_PER_RETRY)


def _wait_for_repair(peer: LocalPeer, task: Task, polls: int) -> bool:
    """Wait for a while or until a fault ends, and return whether the attempt is still wanted."""
    was_faulty = faults.get_fault(peer)
    for poll in range(1, polls + 1):
        current = peer.home[TaskStore].get_by_row_id(task.row_id)
        if current.state != "running" or not current.continues(task) or is_departing(peer.folder):
            return False
        sleep_ms(_POLL_INTERVAL_MS)
        if was_faulty and poll % _POLLS_PER_REVIEW == 0 and not faults.review_fault(peer):
            break
    return True


@contextmanager
def pausing_on_full_disk(attempt: Attempt) -> Iterator[None]:
    """Let writes to the database wait for space, because a failed one would end the agent."""
    monitor = attempt.monitor
    database = attempt.peer.home.db

    def wait_for_room() -> bool:
        monitor.poll()
        discard_oversized_work(attempt)
        sleep_ms(_POLL_INTERVAL_MS)
        return not is_departing(attempt.peer.folder)

    previous = database.wait_for_room
    database.wait_for_room = wait_for_room
    try:
        yield
    finally:
        database.wait_for_room = previous


def discard_oversized_work(attempt: Attempt) -> bool:
    """Delete the files of an attempt if it has filled the disk, and return whether it has."""
    attempt.monitor.inspect_disks()
    limit = attempt.monitor.exceeded
    if limit is None or limit.key != "free_disk_mb":
        return False
    for directory in (attempt.workdir, *attempt.monitor.directories[1:]):
        with suppress(OSError):
            delete_tree(directory)
    with suppress(OSError, SomaError):
        attempt.delete_workspace()
    return True


def attribute_outcome(attempt: Attempt, outcome: AttemptOutcome) -> AttemptOutcome:
    """Return an attempt's outcome, or the limit or the machine's fault that has caused it."""
    peer, task, monitor = attempt.peer, attempt.task, attempt.monitor
    has_failed = bool(outcome.error) and outcome.retry_at_ms is None
    if monitor.was_exhausted and (outcome.question or outcome.metadata.gave_up):
        has_failed = True
    if has_failed:
        monitor.inspect_disks()
    if has_failed and monitor.has_disk_filled and _has_filled_disks_before(peer, task):
        monitor.blame_for_disk()
    metadata = replace(outcome.metadata, gave_up=False)
    if limit := monitor.exceeded:
        discard_oversized_work(attempt)
        error = f"the attempt {limit.message}"
        attempt.write_log(f"--- {error}")
        with suppress(HomeError), peer.home.transaction():
            record_incident(peer, task, "limit", f"stopped an attempt at {limit.description}")
        return AttemptOutcome(error=error, reason_code="limit_exceeded", metadata=metadata)
    if monitor.fault:  # No tick may have been able to record it.
        faults.record_fault_incident(peer, task, monitor.fault)
    if not has_failed or peer.home[TaskStore].get_by_row_id(task.row_id).state != "running":
        return outcome
    if monitor.has_disk_filled:
        with suppress(HomeError), peer.home.transaction():
            record_incident(peer, task, "fault", FILLED_DURING_RUN)
    released = release_if_faulty(peer, task, attempt.failure, monitor.fault)
    return replace(released, metadata=metadata) if released else outcome


def _has_filled_disks_before(peer: LocalPeer, task: Task) -> bool:
    """Return whether full disks follow a task, which may write where it cannot be measured."""
    earlier = [each for each in list_known_incidents(peer, task) if each.attempt != task.attempt]
    machines = [entry.machine for entry in earlier if entry.text == FILLED_DURING_RUN]
    return machines not in ([], [peer.address])


def _has_used_free_runs(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task's agent has run in this attempt, and in several that had faults."""
    paid = {run.attempt for run in peer.home[TaskStore].list_runs(task)}
    incidents = list_known_incidents(peer, task)
    faulty = {entry.attempt for entry in incidents if entry.kind == "fault"} - {task.attempt}
    return task.attempt in paid and len(paid & faulty) >= _MAX_FREE_RUNS


def release_if_faulty(
    peer: LocalPeer, task: Task, error: Exception | None, earlier_fault: str = ""
) -> AttemptOutcome | None:
    """Return the outcome that hands a failed attempt back, or None if the machine works.

    Args:
        peer: The local peer.
        task: The running task.
        error: The exception that ended the attempt, if any.
        earlier_fault: A fault that was seen during the attempt.
    """
    fault = faults.diagnose_failure(
        peer, error, uses_git=bool(task.options.repo), uses_sandbox=not task.options.no_sandbox
    )
    if not (fault := fault or earlier_fault):
        return None
    if not faults.get_fault(peer) and _has_used_free_runs(peer, task):
        return None
    faults.record_fault_incident(peer, task, fault)
    return AttemptOutcome(error=f"{peer.name} {fault}", reason_code="machine_fault", retry_at_ms=0)


def pause_queue_if_faulty(peer: LocalPeer, tasks: Sequence[Task], error: Exception) -> bool:
    """Let the tasks of a failed merge step wait if the machine is to blame; return whether so."""
    fault = faults.diagnose_failure(peer, error, uses_git=any(task.options.repo for task in tasks))
    if not fault:
        return False
    with peer.home.transaction():
        for task in tasks:
            if not faults.get_fault(peer):  # It has ended with the step, and may recur with it.
                reason = f"blocked: {peer.name} {fault}"
                merge_state.postpone_task(peer, task, reason, "check_blocked", is_error=False)
            faults.record_fault_incident(peer, task, fault)
    return True
