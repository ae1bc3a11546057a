"""Pass the usage of a task's workers on to its coordinator and its submitter.

Every report holds a worker's total over all its attempts at a task, including its subtasks. Only
the increase is charged, so a report may be repeated or late. A review is a task with its own
record. Every function that writes must be called inside a transaction.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.coding.tasks.lifecycle.updates import format_shared_engine
from peer.coding.tasks.storage.rows import AgentRun, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_messages import MAX_RECORD_USAGE, TaskEvent, UsageRecord
from peer.engines.selection.candidate import Candidate
from peer.home.local_peer import LocalPeer
from peer.home.storage.usage import MAX_USAGE, RunUsage


def list_usage_records(peer: LocalPeer, task: Task) -> tuple[UsageRecord, ...]:
    """Return each worker's total after each of its attempts."""
    store = peer.home[TaskStore]
    runs_by_worker: dict[str, list[AgentRun]] = {}
    for run in store.list_runs(task):
        runs_by_worker.setdefault(run.engine if "@" in run.engine else peer.address, []).append(run)
    entries = {}
    for worker, runs in runs_by_worker.items():
        for count, run in enumerate(runs, 1):
            has_subtasks = worker == peer.address and count == len(runs)
            usage = store.sum_local_usage(task) if has_subtasks else _sum_runs(runs[:count])
            engine, model = format_shared_engine(run)
            entries[run.attempt, worker] = UsageRecord(
                worker=worker,
                attempt=run.attempt,
                tokens=usage.tokens,
                micro_usd=usage.micro_usd,
                charge=usage.charge,
                engine=engine,
                model=model,
            )
    return tuple(entries[key] for key in sorted(entries)[-MAX_RECORD_USAGE:])


def charge_worker(peer: LocalPeer, task: Task, worker: str, report: TaskEvent | UsageRecord) -> int:
    """Record another peer's usage and engine, and return the increase of its cost in micro-USD.

    If that peer has no run in the reported attempt, its latest run is charged.
    """
    store = peer.home[TaskStore]
    if all(run.engine != worker for run in store.list_runs(task)):
        # The number of an attempt that is unknown here may have been used again.
        run_id = store.start_run(task._replace(attempt=0), worker, "", None, peer.clock.wall_ms())
        store.end_run(run_id, "", peer.clock.wall_ms())
    all_runs = store.list_runs(task)
    runs = [run for run in all_runs if run.engine == worker]
    # The cap on the whole task keeps every sum encodable, however many workers are claimed.
    totals = (report.tokens, report.micro_usd, report.charge)
    increase = RunUsage._make(
        max(min(reported - known, MAX_USAGE - task_total), 0)
        for reported, known, task_total in zip(
            totals, _sum_runs(runs), _sum_runs(all_runs), strict=True
        )
    )
    run = next((each for each in reversed(runs) if each.attempt == report.attempt), runs[-1])
    if any(increase):
        store.update_run(run.row_id, None, _sum_runs([run, increase]))
        store.republish_usage(task.row_id)
    if report.engine and run.attempt == report.attempt:
        store.set_run_model(run.row_id, str(Candidate(report.engine, report.model or "")))
    return increase.spent


def _sum_runs(runs: Sequence[AgentRun | RunUsage]) -> RunUsage:
    return RunUsage._make(sum(getattr(run, name) for run in runs) for name in RunUsage._fields)


def import_usage(peer: LocalPeer, task: Task, entries: Sequence[UsageRecord]) -> None:
    """Charge the usage in a record on the task's submitter or its new coordinator."""
    store = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    for entry in entries:
        if entry.worker == peer.address:
            continue
        known = {(run.engine, run.attempt) for run in store.list_runs(task)}
        if (entry.worker, entry.attempt) not in known:
            store.start_run(task._replace(attempt=entry.attempt), entry.worker, "", None, now_ms)
        charge_worker(peer, task, entry.worker, entry)
    decided = {attempt.attempt for attempt in store.list_attempts(task) if attempt.outcome}
    for run in store.list_runs(task):
        if "@" in run.engine and run.ended_at is None and run.attempt in decided:
            store.end_run(run.row_id, "", now_ms)
