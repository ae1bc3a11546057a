"""Pass the usage of a task's workers on to its coordinator and its submitter.

Every report holds a worker's total over all its attempts at a task, including its subtasks. Only
the increase is charged, so a report may be repeated, late or relayed by two peers. A review is a
task with its own record. Every function that writes must be called inside a transaction.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.extensions.engines.selection.candidate import Candidate
from peer.extensions.tasks.budgets.portions import (
    has_local_portion,
    list_reservations,
    reserve_portion,
)
from peer.extensions.tasks.budgets.spending import find_limited_allowance
from peer.extensions.tasks.lifecycle import updates
from peer.extensions.tasks.lifecycle.run_engines import format_shared_engine
from peer.extensions.tasks.storage.allowances import AllowanceStore, Amounts
from peer.extensions.tasks.storage.rows import LOCAL_PEER, MAX_USAGE, AgentRun, Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.storage.sync import TaskSyncStore
from peer.extensions.tasks.wire.task_messages import MAX_RECORD_USAGE, TaskEvent, UsageRecord
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_pool_worker, list_squads_of


def list_usage_records(peer: LocalPeer, task: Task) -> tuple[UsageRecord, ...]:
    """Return each worker's total after each of its attempts, with any unreported portion."""
    store = peer.home[TaskStore]
    totals: dict[str, Amounts] = {}
    by_attempt: dict[tuple[str, int], Amounts] = {}
    engines: dict[tuple[str, int], tuple[str | None, str | None]] = {}
    allowance = find_limited_allowance(peer, task)
    funded_ids = peer.home[AllowanceStore].list_run_ids(allowance, task.row_id) if allowance else []
    opened_at: dict[tuple[str, int], int] = {}
    for run in store.list_runs(task):
        worker = _get_worker(peer, run)
        tokens, micro_usd = totals.get(worker, (0, 0))
        totals[worker] = (tokens + run.tokens, micro_usd + run.micro_usd)
        by_attempt[worker, run.attempt] = totals[worker]
        engines[worker, run.attempt] = format_shared_engine(run)
        if allowance and run.row_id in funded_ids:
            opened_at[worker, run.attempt] = allowance.terms.opened_at
    if any(local_usage := store.sum_local_usage(task)):
        attempts = (attempt for worker, attempt in by_attempt if worker == peer.address)
        by_attempt[peer.address, max(attempts, default=0)] = local_usage
    portions = {
        (reservation.worker, reservation.attempt): reservation.amounts
        for reservation in list_reservations(peer, task)
        if reservation.term == task.term
    }
    return tuple(
        UsageRecord(
            worker=worker,
            attempt=attempt,
            allowance=opened_at.get((worker, attempt)),
            tokens=tokens,
            micro_usd=micro_usd,
            reserved_tokens=portions.get((worker, attempt), (0, 0))[0],
            reserved_micro_usd=portions.get((worker, attempt), (0, 0))[1],
            engine=engines.get((worker, attempt), (None, None))[0],
            model=engines.get((worker, attempt), (None, None))[1],
        )
        for (worker, attempt), (tokens, micro_usd) in by_attempt.items()
    )[-MAX_RECORD_USAGE:]


def may_report_work(peer: LocalPeer, task: Task, worker: str) -> bool:
    """Return whether to believe that the peer with this full address has worked on a task.

    A stale record may lack an attempt, so a permanent member is believed. Any holder of a token can
    become a pool worker, which therefore needs a recorded attempt (POOL-52).
    """
    return not is_pool_worker(worker) or any(
        attempt.worker == worker for attempt in peer.home[TaskStore].list_attempts(task)
    )


def charge_worker(
    peer: LocalPeer, task: Task, worker: str, attempt: int, total: Amounts
) -> Amounts:
    """Record and return the tokens and money that a worker has used since its last report.

    Args:
        peer: The local peer.
        task: The task.
        worker: The full address of another peer, which has a run at the task.
        attempt: The attempt to charge. If that peer has no run in it, its latest is charged.
        total: That peer's reported total.
    """
    store = peer.home[TaskStore]
    all_runs = store.list_runs(task)
    runs = [run for run in all_runs if run.engine == worker]
    # The cap on the whole task keeps every sum encodable, however many workers are claimed.
    tokens, micro_usd = (
        max(min(reported - known, MAX_USAGE - task_total), 0)
        for reported, known, task_total in zip(
            total, _sum_runs(runs), _sum_runs(all_runs), strict=True
        )
    )
    charged = next((each for each in reversed(runs) if each.attempt == attempt), runs[-1])
    if tokens or micro_usd:
        store.update_run(
            charged.row_id, None, charged.tokens + tokens, charged.micro_usd + micro_usd
        )
        store.republish_usage(task.row_id)
    return tokens, micro_usd


def record_engine(
    peer: LocalPeer, task: Task, worker: str, report: TaskEvent | UsageRecord
) -> None:
    """Store the engine and model with which another peer has run an attempt.

    Args:
        peer: The local peer.
        task: The task.
        worker: That peer's full address.
        report: Its event, or its entry in a record.
    """
    if report.engine is None:
        return
    reported = str(Candidate(report.engine, report.model or ""))
    for run in reversed(peer.home[TaskStore].list_runs(task)):
        if (run.engine, run.attempt) == (worker, report.attempt):
            if run.model != reported:
                peer.home[TaskStore].set_run_model(run.row_id, reported)
            return


def _sum_runs(runs: Sequence[AgentRun]) -> Amounts:
    return sum(each.tokens for each in runs), sum(each.micro_usd for each in runs)


def release_portions(peer: LocalPeer, task: Task, worker: str, term: int, attempt: int) -> Amounts:
    """Free the portions of a worker's attempts up to the one that it has reported.

    Args:
        peer: The local peer.
        task: The task.
        worker: The worker's full address.
        term: The term of the reported attempt.
        attempt: The reported attempt.

    Returns:
        The portion of that attempt, or (0, 0) if none was reserved.
    """
    portion = (0, 0)
    for reservation in list_reservations(peer, task):
        position = (reservation.term, reservation.attempt)
        if reservation.worker == worker and position <= (term, attempt):
            peer.home[AllowanceStore].release(reservation)
            peer.home[TaskStore].republish_usage(task.row_id)
            if position == (term, attempt):
                portion = reservation.amounts
    return portion


def import_usage(peer: LocalPeer, task: Task, entries: Sequence[UsageRecord]) -> None:
    """Charge the usage in a record on the task's submitter or its new coordinator.

    The submitter also reserves the portions that the coordinator has not had reports for.
    """
    store = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    known = {(run.engine, run.attempt) for run in store.list_runs(task)}
    others = [entry for entry in entries if entry.worker != peer.address]
    for entry in others:
        if (entry.worker, entry.attempt) not in known:
            known.add((entry.worker, entry.attempt))
            numbered = task._replace(attempt=entry.attempt)
            run_id = store.start_run(numbered, entry.worker, "", None, now_ms)
            if task.is_coordinated_here:  # An earlier allowance may have paid for it.
                peer.home[AllowanceStore].exclude_run(run_id)
        charge_worker(peer, task, entry.worker, entry.attempt, (entry.tokens, entry.micro_usd))
        record_engine(peer, task, entry.worker, entry)
    decided = {attempt.attempt for attempt in store.list_attempts(task) if attempt.outcome}
    for run in store.list_runs(task):
        if "@" in run.engine and run.ended_at is None and run.attempt in decided:
            store.end_run(run.row_id, "", now_ms)
    if task.is_coordinated_here:
        _charge_allowance(peer, task, entries)
        return
    if task.revision < 0 and _list_unreported_runs(peer, task, entries):
        send_late_usage(peer, task, task.term - 1)
    reserved = {entry.attempt for entry in others if any(entry.reserved)}
    for reservation in list_reservations(peer, task):
        if reservation.term == task.term and reservation.attempt not in reserved:
            peer.home[AllowanceStore].release(reservation)
    for entry in others:
        reserve_portion(peer, task, entry.worker, entry.attempt, entry.reserved)


def _list_unreported_runs(
    peer: LocalPeer, task: Task, entries: Sequence[UsageRecord]
) -> list[AgentRun]:
    """Return the stored runs with which a worker exceeds its total in a record."""
    remainders = {entry.worker: (entry.tokens, entry.micro_usd) for entry in entries}
    runs = []
    for run in peer.home[TaskStore].list_runs(task):
        worker = _get_worker(peer, run)
        tokens, micro_usd = remainders.get(worker, (0, 0))
        remainders[worker] = (tokens - run.tokens, micro_usd - run.micro_usd)
        if min(remainders[worker]) < 0:
            runs.append(run)
    return runs


def _get_worker(peer: LocalPeer, run: AgentRun) -> str:
    return run.engine if "@" in run.engine else peer.address


def _charge_allowance(peer: LocalPeer, task: Task, entries: Sequence[UsageRecord]) -> None:
    """Count inherited runs against a task's allowance, unless an earlier one has paid for them."""
    allowance = find_limited_allowance(peer, task)
    if allowance is None:
        return
    opened_at = allowance.terms.opened_at
    funded = {(entry.worker, entry.attempt) for entry in entries if entry.allowance == opened_at}
    unreported = _list_unreported_runs(peer, task, entries)
    for run in peer.home[TaskStore].list_runs(task):
        if (_get_worker(peer, run), run.attempt) in funded or run in unreported:
            peer.home[AllowanceStore].include_run(allowance, task.id, run.row_id)


def send_late_usage(peer: LocalPeer, task: Task, term: int) -> None:
    """Tell a task's submitter and its acting coordinator about the usage of an ended term."""
    entries = list_usage_records(peer, task)
    if has_local_portion(peer, task) or any(entry.tokens or entry.micro_usd for entry in entries):
        event = TaskEvent(
            task=task.id, term=term, attempt=task.attempt, action="usage", usage=entries
        )
        for address in sorted({task.submitter, task.coordinator} - {LOCAL_PEER}):
            if "@" in peer.short_name(address) or get_authorization(peer).admits(address):
                updates.send_update(peer, address, event)


def charge_late_entry(peer: LocalPeer, task: Task, entry: UsageRecord) -> bool:
    """Charge another worker's total from an ended term, and return whether it has grown."""
    store = peer.home[TaskStore]
    runs = [run for run in store.list_runs(task) if run.engine == entry.worker]
    tokens, micro_usd = _sum_runs(runs)
    if entry.tokens <= tokens and entry.micro_usd <= micro_usd:
        return False
    # The present allowance pays, because it was granted without knowledge of this usage.
    if allowance := find_limited_allowance(peer, task):
        funded_ids = peer.home[AllowanceStore].list_run_ids(allowance, task.row_id)
        runs = [run for run in runs if run.row_id in funded_ids]
    attempts = {run.attempt for run in runs}
    # The number of an attempt that is unknown here may have been used again.
    attempt = entry.attempt if entry.attempt in attempts else 0
    if attempt not in attempts:
        now_ms = peer.clock.wall_ms()
        run_id = store.start_run(task._replace(attempt=0), entry.worker, "", None, now_ms)
        store.end_run(run_id, "", now_ms)
    return any(charge_worker(peer, task, entry.worker, attempt, (entry.tokens, entry.micro_usd)))


def _may_report_for_others(peer: LocalPeer, task: Task, author: str) -> bool:
    """Return whether a peer has submitted a task or may have coordinated it."""
    if is_pool_worker(author):
        return False
    if task.is_own:
        return author in peer.home[TaskSyncStore].list_subscribers(task.row_id)
    ranks = task.succession.ranks if task.succession and task.has_failed_over else ()
    return author in (task.submitter, task.origin.moved_from, *(rank.address for rank in ranks))


def receive_late_usage(peer: LocalPeer, task: Task, author: str, event: TaskEvent) -> str | None:
    """Charge the usage of an ended term, as a task's submitter or coordinator.

    The submitter passes any increase on, because the author may not know the acting coordinator.

    Returns:
        The reason if the report was refused, otherwise None.
    """
    if task.is_foreign and task.is_replica:
        return None  # The task has moved on, and its submitter has the same report.
    is_trusted = _may_report_for_others(peer, task, author)
    is_member = task.options.squad in list_squads_of(peer, author) and not is_pool_worker(author)
    attempts = peer.home[TaskStore].list_attempts(task)
    is_worker = is_member or any(attempt.worker == author for attempt in attempts)
    term = max(task.term, task.origin.announced_term)
    if event.term >= term or not (is_trusted or is_worker):
        return f"task {task.id[:8]}: {author} has no usage to report"
    has_grown = False
    for entry in event.usage:
        if entry.worker == peer.address or not (is_trusted or entry.worker == author):
            continue
        has_grown |= charge_late_entry(peer, task, entry)
        if not any(entry.reserved):
            release_portions(peer, task, entry.worker, event.term, entry.attempt)
    release_portions(peer, task, author, event.term, event.attempt)
    if has_grown and task.is_replica and event.term < task.term:
        send_late_usage(peer, task, event.term)
    return None
