"""Cancel or retry all tasks of a plan in one transaction."""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.core.task_environment import is_called_by_agent
from peer.storage.tasks.rows import Task
from peer.tasks.budgets.limits import MAX_BUDGET_DOLLARS, to_micro_usd
from peer.tasks.dispatch import assign
from peer.tasks.lifecycle.merge_state import is_paused_by_baseline
from peer.tasks.policy import permissions
from peer.tasks.submission import commands
from soma_protocol.errors import HumanNeededError, UsageError


def cancel_plan(peer: LocalPeer, prefix: str, reason: str = "") -> list[Task]:
    """Cancel the unfinished and failed tasks of a plan, and return them.

    Args:
        peer: The local peer.
        prefix: The ID of any task of the plan, or a unique prefix of it.
        reason: An optional explanation to store with the tasks.

    Raises:
        UsageError: The task belongs to no plan, or nothing is left to cancel.
    """
    store = peer.home.tasks
    with peer.home.transaction():
        cancelled = [
            task
            for task in _list_modifiable_tasks(peer, prefix)
            if task.state not in ("done", "cancelled") and task.pending_action != "cancel"
        ]
        # Dependents go first, because cancelling their dependency would mark them as failed.
        for task in reversed(cancelled):
            commands.stage_command(peer, task, "cancel", reason)
    if not cancelled:
        raise UsageError("every task of this plan is already done or stopped")
    assign.sync_tasks(peer, cancelled)
    return [store.get_by_row_id(task.row_id) for task in cancelled]


def retry_plan(peer: LocalPeer, prefix: str, budget: float | None = None) -> list[Task]:
    """Requeue the failed and cancelled tasks of a plan, and return them.

    Args:
        peer: The local peer.
        prefix: The ID of any task of the plan, or a unique prefix of it.
        budget: The plan's new budget in dollars, including the cost so far. Zero is no limit.

    Raises:
        UsageError: The task belongs to no plan, nothing can be retried, or a dependency outside the
            plan has failed.
        HumanNeededError: An agent wants to change the budget.
    """
    if budget is not None and is_called_by_agent():
        raise HumanNeededError("only the user can change a plan's budget; remove --budget")
    if budget is not None and not 0 <= budget <= MAX_BUDGET_DOLLARS:
        raise UsageError(f"invalid budget {budget}; use 0 to {MAX_BUDGET_DOLLARS} dollars")
    store = peer.home.tasks
    data = {} if budget is None else {"plan_budget": to_micro_usd(budget)}
    with peer.home.transaction():
        tasks = _list_modifiable_tasks(peer, prefix)
        retried = [task for task in tasks if _can_retry(task)]
        if not retried:
            raise UsageError("no task of this plan has failed or was stopped")
        if budget is not None:
            store.set_plan_budget(tasks[0].plan or "", to_micro_usd(budget))
        retried_ids = {task.id for task in retried}
        for task in retried:
            current = store.get_by_row_id(task.row_id)
            predecessor_ids = {other.id for other in store.list_dependencies(task)}
            # A failed task is requeued with its dependency, also by a remote coordinator.
            is_revived = (
                task.state == "failed" and task.open_dependencies and predecessor_ids & retried_ids
            )
            if _can_retry(current) and not (task.is_replica and is_revived):
                commands.stage_command(peer, current, "retry", data=data)
    assign.sync_tasks(peer, retried)
    return [store.get_by_row_id(task.row_id) for task in retried]


def _can_retry(task: Task) -> bool:
    has_ended = task.state in ("failed", "cancelled") or task.pending_action == "cancel"
    return (has_ended or is_paused_by_baseline(task)) and task.pending_action != "retry"


def _list_modifiable_tasks(peer: LocalPeer, prefix: str) -> list[Task]:
    """Return all tasks of a task's plan, after checking that the caller may modify them."""
    member = peer.home.tasks.get(prefix)
    if member.plan is None:
        raise UsageError(f"task {member.id[:8]} is not part of a plan; remove --plan")
    tasks = peer.home.tasks.list_by_plan(member.plan)
    for task in tasks:
        permissions.check_can_modify(peer, task)
    return tasks
