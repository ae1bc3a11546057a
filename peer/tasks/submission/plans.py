"""Submit, cancel and retry all tasks of a plan, each in one transaction.

A plan's ID is a hash of its tasks and of the commit that they start from, so submitting it again
finds the same tasks. Each task passes the same checks as one that is submitted alone.
"""

from __future__ import annotations

import hashlib
import json
import os
from contextlib import ExitStack

from peer.agents.base.accounts import add_account
from peer.core.local_peer import LocalPeer
from peer.core.task_environment import is_called_by_agent
from peer.delivery.key_state import require_not_exported
from peer.git.user_repository import UserRepository
from peer.storage.tasks.options import USER_ORIGIN
from peer.storage.tasks.rows import Task
from peer.tasks.budgets.limits import MAX_BUDGET_DOLLARS, to_micro_usd
from peer.tasks.dispatch import assign
from peer.tasks.lifecycle.merge_state import is_paused_by_baseline
from peer.tasks.lifecycle.transitions import check_dependencies
from peer.tasks.policy import permissions
from peer.tasks.submission import commands, submit
from peer.tasks.submission.plan_file import Plan, unknown_dependency_error
from soma_protocol import canonical, wire
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.records import replace
from soma_protocol.tasks import infer_method


def submit_plan(peer: LocalPeer, plan: Plan, key: str = "") -> tuple[list[Task], bool]:
    """Add all tasks of a plan to the queue, or none.

    Args:
        peer: The local peer.
        plan: The plan.
        key: Distinguishes this submission from others of the same plan on the same commit.

    Returns:
        The tasks in the order of the file, and False if they had been submitted before.

    Raises:
        UsageError: A task is invalid, or tasks cannot run in the repository.
        NotFoundError: A target peer or squad does not exist.
        HumanNeededError: Policy forbids a task.
    """
    require_not_exported(peer)
    parent = permissions.get_calling_task(peer)
    plan_id = _compute_plan_id(plan, key, parent)
    if existing := _list_in_file_order(peer, plan, plan_id):
        return existing, False
    prepared = {}
    file_names = {}
    with ExitStack() as staged_files:
        for name, task in plan.tasks.items():
            with plan.locate_errors(name):
                prepared[name] = submit.prepare_task(
                    peer,
                    task.text,
                    task.method,
                    task.options,
                    task.priority,
                    task.files,
                    parent,
                    add_account(peer, USER_ORIGIN, task.method or infer_method(task.text)),
                )
            with plan.locate_errors(name, "attach"):
                staging = submit.stage_input_files(peer, prepared[name].id, task.files)
                file_names[name] = staged_files.enter_context(staging)
        _choose_coordinators(peer, plan, prepared)
        with peer.home.transaction():
            if existing := _list_in_file_order(peer, plan, plan_id):
                return existing, False  # Another process added them first.
            added: dict[str, Task] = {}
            for name in plan.sort_by_dependencies():
                with plan.locate_errors(name, "after"):
                    after = [
                        added.get(other) or _get_earlier_task(peer, other)
                        for other in plan.tasks[name].after
                    ]
                    check_dependencies(prepared[name].method, after)
                with plan.locate_errors(name):
                    added[name] = submit.insert_task(
                        peer, prepared[name], after, file_names[name], name=name, plan=plan_id
                    )
    return submit.send_new_tasks(peer, [added[name] for name in plan.tasks]), True


def _choose_coordinators(
    peer: LocalPeer, plan: Plan, prepared: dict[str, submit.PreparedTask]
) -> None:
    """Give each prepared task its coordinator and its merge queue."""
    _set_coordinators(peer, plan, prepared, stays_here=False)
    has_budget = any(task.options.plan_budget for task in prepared.values())
    if has_budget and len({task.coordinator for task in prepared.values()}) > 1:
        _set_coordinators(peer, plan, prepared, stays_here=True)  # One peer must count the cost.
    queues: submit.QueueCache = {}
    for name in plan.sort_by_dependencies():
        with plan.locate_errors(name):
            prepared[name] = submit.prepare_repository(peer, prepared[name], queues)


def _set_coordinators(
    peer: LocalPeer, plan: Plan, prepared: dict[str, submit.PreparedTask], *, stays_here: bool
) -> None:
    for name in plan.sort_by_dependencies():
        with plan.locate_errors(name, "after"):
            after = [
                prepared.get(other) or _get_earlier_task(peer, other)
                for other in plan.tasks[name].after
            ]
            task = prepared[name]
            prepared[name] = submit.choose_coordinator(peer, task, after, stays_here=stays_here)


def _compute_plan_id(plan: Plan, key: str, parent: Task | None) -> str:
    """Hash a plan's tasks, commits and submitter. Comments and layout do not count."""
    tasks = {
        name: (task.text, task.method, task.priority, task.after, task.files)
        for name, task in plan.tasks.items()
    }
    options = [task.options for task in plan.tasks.values()]
    paths = {os.path.abspath(option.repo) for option in options if option.repo}
    commits = {path: UserRepository(path).head for path in sorted(paths)}
    # An agent must not obtain the results of another submitter by repeating its plan.
    submitter = parent.id if parent else is_called_by_agent()
    settings = [wire.dump_changed(replace(option, repo="")) for option in options]
    content = json.dumps([tasks, settings, commits, submitter, key])
    return canonical.encode_base32(hashlib.sha256(content.encode()).digest()[:16])


def _list_in_file_order(peer: LocalPeer, plan: Plan, plan_id: str) -> list[Task]:
    stored = {task.name: task for task in peer.home.tasks.list_by_plan(plan_id)}
    return [stored[name] for name in plan.tasks if name in stored]


def _get_earlier_task(peer: LocalPeer, prefix: str) -> Task:
    try:
        return peer.home.tasks.get(prefix)
    except NotFoundError as error:
        raise unknown_dependency_error(prefix) from error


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
            if _can_retry(current) and not (task.coordinator and is_revived):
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
