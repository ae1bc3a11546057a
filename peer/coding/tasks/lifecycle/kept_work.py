"""Keep a worker's latest attempt at a task, so that a new term or a lost lease does not waste it.

The work is kept until the task is merged or cancelled, or the work is returned to its agent. Its
commit stays in the mirror in which it was saved, and its files in the task's folder. Work that the
acting coordinator may lack is flagged as unreported, and `dispatch.late_reports` sends it.

An attempt that is running when a term begins is *carried* into it (`Task.carried_term`).

Every function that writes must be called inside a transaction.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Literal

from peer.coding.tasks.state_keys import KEPT_WORK, UNREPORTED_WORK
from peer.coding.tasks.storage.rows import UNASSIGNED, ResultMetadata, Task, TaskAttempt
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_messages import (
    Assigner,
    AttemptRecord,
    TaskRecord,
)
from peer.coding.tasks.wire.task_records import TaskCode
from peer.home.local_peer import LocalPeer
from soma_protocol import wire
from soma_protocol.records import record, replace

# These outcomes say nothing against an attempt's work.
_UNJUDGED_OUTCOMES = (None, "moved", "lease_expired", "declined")
_DELIVERED_OUTCOMES = ("landed", "done", "question")


@record(kw_only=True)
class KeptWork:
    """The local peer's latest attempt at a task.

    Attributes:
        action: The action that reports it, or `start` while it runs.
        text: The result or the question.
        code: The merge queue and the base with which a carried attempt began.
    """

    assigner: Assigner
    attempt: int
    action: Literal["start", "result", "question"] = "start"
    text: str = ""
    metadata: ResultMetadata = ResultMetadata()
    code: TaskCode = TaskCode()


def load_kept_work(peer: LocalPeer, task: Task) -> KeptWork | None:
    """Return the finished or carried attempt that this peer has for a task, if any."""
    stored = peer.home.state.get(KEPT_WORK[task.id])
    work = wire.trusted(KeptWork, json.loads(stored)) if stored else None
    return work if work and (work.action != "start" or task.carried_term) else None


def get_attempt_code(peer: LocalPeer, task: Task) -> TaskCode:
    """Return the commits of a task's local attempt. A new term does not change its checkout."""
    work = load_kept_work(peer, task) if task.carried_term else None
    return work.code if work else task.code


def _store_work(peer: LocalPeer, task: Task, work: KeptWork) -> None:
    peer.home.state.put(KEPT_WORK[task.id], json.dumps(wire.dump_changed(work)))


def discard_work(peer: LocalPeer, task: Task) -> None:
    """Never report a task's kept work again."""
    peer.home.state.delete(KEPT_WORK[task.id])


def refuse_earlier_work(peer: LocalPeer, task: Task) -> None:
    """Accept no more work of earlier terms, because the user has changed the task's course."""
    origin = peer.home[TaskStore].get_by_row_id(task.row_id).origin
    if origin.first_attempt:
        peer.home[TaskStore].update(task.row_id, origin=replace(origin, first_attempt=0))


def add_saving_problem(peer: LocalPeer, task: Task, problem: str) -> None:
    """Add to the reason of a cancelled task why some of its files were not saved."""
    reason = problem if task.reason_code == "stopped" else f"{task.reason}; {problem}"
    peer.home[TaskStore].update(task.row_id, reason=reason)


def is_unjudged(attempts: Iterable[TaskAttempt | AttemptRecord], number: int) -> bool:
    """Return whether neither the attempt with this number nor a later one has had a verdict."""
    return all(entry.outcome in _UNJUDGED_OUTCOMES for entry in attempts if entry.attempt >= number)


def list_kept_queues(peer: LocalPeer) -> set[str]:
    """Return the IDs of the merge queues whose mirrors hold kept work."""
    store = peer.home[TaskStore]
    task_ids = filter(store.exists, peer.home.state.list_suffixes(KEPT_WORK))
    kept = [load_kept_work(peer, store.get(task_id)) for task_id in task_ids]
    return {work.metadata.saved_queue or work.code.queue or "" for work in kept if work}


def _describe_attempt(peer: LocalPeer, task: Task) -> KeptWork:
    if task.carried_term and (work := load_kept_work(peer, task)):
        return work
    assigner = Assigner(task.coordinator or peer.address, task.term)
    return KeptWork(assigner=assigner, attempt=task.attempt, code=task.code)


def keep_outcome(
    peer: LocalPeer, task: Task, text: str, metadata: ResultMetadata, *, is_question: bool
) -> bool:
    """Keep the result or question of a local attempt at a task that can move.

    Args:
        peer: The local peer.
        task: The task as it was when the attempt started.
        text: The result or the question.
        metadata: The metadata of the saved work.
        is_question: Whether `text` is a question.

    Returns:
        True if the attempt was carried into a new term, in which case it has now ended.
    """
    store = peer.home[TaskStore]
    current = store.get_by_row_id(task.row_id)
    is_running = current.state == "running" and current.runs_here and current.continues(task)
    if not is_running:
        return False
    work = replace(
        _describe_attempt(peer, current),
        action="question" if is_question else "result",
        text=text,
        metadata=replace(metadata, packed=()),
    )
    _store_work(peer, task, work)
    if not current.carried_term:
        return False
    peer.home.state.put(UNREPORTED_WORK[task.id], 1)
    if current.is_coordinated_here:
        release_attempt(peer, current)
        return True
    store.update(
        task.row_id,
        assignee=UNASSIGNED,
        slot=None,
        result=None,
        question=None,
        carried_term=0,
        reason=f"the attempt has ended; waiting for {peer.short_name(current.coordinator)}",
    )
    store.set_replica_state(current, "waiting", peer.clock.wall_ms())
    return True


def release_attempt(peer: LocalPeer, task: Task) -> None:
    """End the running attempt of a task that is coordinated here, without a verdict."""
    store = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    store.set_outcome(task, "moved")
    store.apply_event(task, "released", now_ms, result=None, reason="", not_before_ms=0)
    for run in store.list_runs(task):
        if run.engine == task.assignee and run.ended_at is None:
            store.end_run(run.row_id, "", now_ms)
    store.promote_due(now_ms)


def prepare_for_term(peer: LocalPeer, task: Task) -> Task:
    """Flag this peer's work and usage as unreported, just before a task's term changes.

    Returns:
        The task, with `carried_term` set if its attempt can continue. The row is unchanged.
    """
    store = peer.home[TaskStore]
    if task.is_coordinated_here:
        review_work(peer, task, task, store.list_attempts(task))
    if task.state == "running" and task.runs_here and not task.origin.review_of:
        work = _describe_attempt(peer, task)
        _store_work(peer, task, work)
        task = task._replace(carried_term=work.assigner.term)
    if load_kept_work(peer, task) or any(store.sum_local_usage(task)):
        peer.home.state.put(UNREPORTED_WORK[task.id], 1)
    return task


def review_work(
    peer: LocalPeer,
    task: Task,
    latest: Task | TaskRecord,
    attempts: Sequence[TaskAttempt | AttemptRecord],
) -> None:
    """Discard finished work that is obsolete, or report it again if its lease has expired.

    Args:
        peer: The local peer.
        task: The task.
        latest: Its coordinator's row or record.
        attempts: The attempts that the coordinator knows.
    """
    work = load_kept_work(peer, task)
    if work is None or work.action == "start":
        return
    number = work.attempt
    is_reopened = latest.state in ("waiting", "open", "running")
    verdicts = [
        entry
        for entry in attempts
        if entry.attempt <= latest.attempt
        if is_reopened or entry.attempt > number or entry.outcome not in _DELIVERED_OUTCOMES
    ]
    is_over = latest.state == "cancelled" or latest.code.merged
    if is_over or not is_unjudged(verdicts, number):
        discard_work(peer, task)
    elif is_reopened and any(
        (each.attempt, each.outcome) == (number, "lease_expired") for each in attempts
    ):
        peer.home.state.put(UNREPORTED_WORK[task.id], 1)
