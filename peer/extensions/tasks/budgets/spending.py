"""Count the spending from an allowance across all coordinators that have used it.

A standby imports the runs of the tasks that it takes over. Finished tasks and reviews stay behind,
so it also keeps the total that was last reported for each task. The larger of the two counts.
"""

from __future__ import annotations

import json

from peer.extensions.tasks.state_keys import ALLOWANCE_USAGE
from peer.extensions.tasks.storage.allowances import AllowanceStore, Amounts, StoredAllowance
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.wire.task_messages import MAX_RECORD_USAGE, AllowanceUsage, TaskRecord
from peer.kernel.base.local_peer import LocalPeer

_MAX_TOTALS = 10_000  # Per submitter. The oldest belong to closed allowances.


def find_limited_allowance(peer: LocalPeer, task: Task) -> StoredAllowance | None:
    """Return the allowance that pays for a task, or None unless there is one with a limit."""
    holder = peer.home[TaskStore].get_allowance_holder(task)
    allowance = peer.home[AllowanceStore].find(task.submitter, holder)
    return allowance if allowance and allowance.terms.limits != (None, None) else None


def list_allowance_usage(peer: LocalPeer, task: Task) -> tuple[AllowanceUsage, ...] | None:
    """Return the totals of a task and its reviews, or None if no standby needs them."""
    allowance = find_limited_allowance(peer, task) if task.succession else None
    if allowance is None:
        return None
    subtasks = peer.home[TaskStore].list_subtasks(task)
    task_ids = [*(subtask.id for subtask in subtasks if subtask.origin.review_of), task.id]
    totals = peer.home[AllowanceStore].sum_spent_by_task(allowance, task_ids[-MAX_RECORD_USAGE:])
    return tuple(
        AllowanceUsage(
            task=task_id, opened_at=allowance.terms.opened_at, tokens=tokens, micro_usd=micro_usd
        )
        for task_id, (tokens, micro_usd) in totals.items()
        if tokens or micro_usd
    )


def store_allowance_usage(peer: LocalPeer, record: TaskRecord) -> None:
    """Keep the totals of a record that a standby has accepted. Call inside a transaction."""
    if not record.allowance_usage:
        return
    totals = _load_totals(peer, record.submitter)
    for entry in record.allowance_usage:
        key = (entry.opened_at, entry.task)
        tokens, micro_usd = totals.get(key, (0, 0))
        totals[key] = (max(tokens, entry.tokens), max(micro_usd, entry.micro_usd))
    rows = [[*key, *amounts] for key, amounts in totals.items()]
    peer.home.state.put(ALLOWANCE_USAGE[record.submitter], json.dumps(rows[-_MAX_TOTALS:]))


def _load_totals(peer: LocalPeer, submitter: str) -> dict[tuple[int, str], Amounts]:
    rows = json.loads(peer.home.state.get(ALLOWANCE_USAGE[submitter]) or "[]")
    return {(opened_at, task_id): (tokens, cost) for opened_at, task_id, tokens, cost in rows}


def sum_spending(peer: LocalPeer, allowance: StoredAllowance, index: int) -> int:
    """Return the known spending of one resource from another peer's allowance, in all terms."""
    store = peer.home[AllowanceStore]
    reported = {
        task_id: amounts[index]
        for (opened_at, task_id), amounts in _load_totals(peer, allowance.submitter).items()
        if opened_at == allowance.terms.opened_at
    }
    stored = store.sum_spent_by_task(allowance, reported)
    return store.sum_spent(allowance)[index] + sum(
        max(amount - stored.get(task_id, (0, 0))[index], 0) for task_id, amount in reported.items()
    )
