"""Enforce token and money budgets for tasks that use an agent.

The charter's budgets (`tokens`, and `money` in millionths of a dollar) apply to every agent that
runs locally, including those of the user's own tasks. A task's own budget also covers its subtasks.
Each occurrence of a recurring task gets the full budget. The tasks of a plan share its budget.

A remote assignee reports its usage only when the attempt ends. It therefore gets an *allowance* out
of the charter's and the plan's budgets, which is reserved locally until the report arrives. If no
report ever arrives, the allowance counts as spent.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import NamedTuple

from peer.core.context import Context
from peer.governance.authorization import get_authorization
from peer.storage.tasks import Task
from soma_protocol import canonical
from soma_protocol.governance.documents import SQUAD_ROLE_PREFIX
from soma_protocol.records import record

MAX_BUDGET_DOLLARS = 1_000_000
_RESERVATION_KEY_PREFIX = "reserved:"  # A key-value prefix, followed by `ID:ATTEMPT`.
_RESOURCES = ("tokens", "money")
Allowance = tuple[int, int]  # Tokens and millionths of a dollar. Zero means no limit.


@record
class Budget:
    """The current state of one token or money budget that applies to a task.

    Attributes:
        resource: `tokens`, or `money` for amounts in millionths of a dollar.
        remaining: The amount that is neither spent nor reserved.
        exhausted_reason: The message to show once nothing remains.
        refills: Whether the budget recovers over time, as a charter's does.
        amount: The size of a charter's or a plan's budget, or 0 for a task's own budget.
        reserved: The amount that remote assignees may still spend.
    """

    resource: str
    remaining: int
    exhausted_reason: str
    refills: bool
    amount: int = 0
    reserved: int = 0


class _Reservation(NamedTuple):
    task: str
    attempt: int
    worker: str
    reserved_at_ms: int
    allowance: Allowance


def find_exhausted_budget(peer: Context, task: Task) -> Budget | None:
    """Return an exhausted budget that blocks a task's agent, or None if the agent may run."""
    return next((budget for budget in _list_budgets(peer, task) if budget.remaining <= 0), None)


def remaining_micro_usd(peer: Context, task: Task) -> int:
    """Return how much a task's agent may still spend, in millionths of a dollar; 0 if unlimited."""
    return min(
        (budget.remaining for budget in _list_budgets(peer, task) if budget.resource == "money"),
        default=0,
    )


def compute_allowance(peer: Context, task: Task) -> Allowance:
    """Return the tokens and money that a remote assignee may spend on a task's next attempt."""
    portions = [
        (budget.resource, min(budget.remaining, _compute_portion(peer, task, budget)))
        for budget in _list_budgets(peer, task)
    ]
    tokens, micro_usd = (
        min((max(portion, 1) for kind, portion in portions if kind == resource), default=0)
        for resource in _RESOURCES
    )
    return tokens, micro_usd


def is_fully_reserved(peer: Context, task: Task) -> bool:
    """Return whether a task must wait because too much of its budget is promised to other peers.

    The last portion of a budget is left for local agents.
    """
    return any(
        budget.reserved and budget.remaining <= _compute_portion(peer, task, budget)
        for budget in _list_budgets(peer, task)
    )


def _compute_portion(peer: Context, task: Task, budget: Budget) -> int:
    """Return one attempt's portion: an equal part per squad slot, or twice the usage so far."""
    if not budget.amount:
        return budget.remaining
    if task.options.budget and budget.resource == "money":
        return task.options.budget - peer.home.tasks.sum_task_usage(task)[1]
    roster = get_authorization(peer).roster
    other_members = sum(
        member.active
        and member.name != peer.name
        and any(role.startswith(SQUAD_ROLE_PREFIX) for role in member.roles)
        for member in (roster.members if roster else ())
    )
    slots = peer.settings.work.slots * (1 + max(other_members, 1))
    spent = peer.home.tasks.sum_task_usage(task)[_RESOURCES.index(budget.resource)]
    return max(-(-budget.amount // slots), 2 * spent)


def reserve_allowance(peer: Context, task: Task, allowance: Allowance) -> None:
    """Set aside the tokens and money that another peer may spend on a task assigned to it.

    Must be called inside a transaction.

    Args:
        peer: The local peer.
        task: The task, after it has been assigned.
        allowance: The tokens and money that the assignee may spend.
    """
    if any(allowance):
        fields = [task.id, task.attempt, task.assignee, peer.clock.wall_ms(), allowance]
        peer.home.state.put(
            f"{_RESERVATION_KEY_PREFIX}{task.id}:{task.attempt}", canonical.encode(fields)
        )
    for reservation in _load_reservations(peer):
        if not peer.home.tasks.exists(reservation.task):
            peer.home.state.delete(
                f"{_RESERVATION_KEY_PREFIX}{reservation.task}:{reservation.attempt}"
            )


def get_reserved_allowance(peer: Context, task: Task) -> Allowance:
    """Return the tokens and money that are set aside for a task's current attempt."""
    for reservation in _load_reservations(peer):
        if (reservation.task, reservation.attempt) == (task.id, task.attempt):
            return reservation.allowance[0], reservation.allowance[1]
    return 0, 0


def release_allowance(peer: Context, task: Task, worker: str, attempt: int) -> Allowance:
    """Free the budget set aside for another peer's work on a task, once it reports its usage.

    Args:
        peer: The local peer.
        task: The task that the report is about.
        worker: The assignee's full address.
        attempt: The reported attempt. Reservations for earlier attempts are released too.

    Returns:
        The allowance of that attempt, or (0, 0) if none was reserved.
    """
    allowance = (0, 0)
    for reservation in _load_reservations(peer):
        if (reservation.task, reservation.worker) == (
            task.id,
            worker,
        ) and reservation.attempt <= attempt:
            peer.home.state.delete(
                f"{_RESERVATION_KEY_PREFIX}{reservation.task}:{reservation.attempt}"
            )
            allowance = reservation.allowance if reservation.attempt == attempt else allowance
    return allowance


def _load_reservations(peer: Context) -> list[_Reservation]:
    state = peer.home.state
    values = [
        state.get_bytes(_RESERVATION_KEY_PREFIX + lease_id)
        for lease_id in state.list_suffixes(_RESERVATION_KEY_PREFIX)
    ]
    return [_Reservation(*json.loads(value)) for value in values if value]


def _list_budgets(peer: Context, task: Task) -> Iterator[Budget]:
    """Yield the charter's budgets, then those of the task, its ancestors and their plans."""
    now_ms = peer.clock.wall_ms()
    tasks = peer.home.tasks
    reservations = _load_reservations(peer)
    dispatched = (
        {(remote.id, remote.attempt) for remote in tasks.list_dispatched()} if reservations else ()
    )
    for index, resource in enumerate(_RESOURCES):
        for budget in get_authorization(peer).policy.get_budgets(resource):
            since_ms = now_ms - budget.ms
            reserved = sum(
                reservation.allowance[index]
                for reservation in reservations
                if reservation.reserved_at_ms >= since_ms or reservation[:2] in dispatched
            )
            remaining = budget.amount - tasks.sum_usage(since_ms)[index] - reserved
            reason = f"the charter's budget of {resource} is exhausted"
            if reserved:
                reason += " or reserved for other peers"
            yield Budget(
                resource, remaining, reason, refills=True, amount=budget.amount, reserved=reserved
            )
    for ancestor in tasks.list_ancestry(task):
        options = ancestor.options
        reason = f"the budget of task {ancestor.id[:8]} is exhausted"
        if options.tokens:
            remaining = options.tokens - tasks.sum_local_usage(ancestor)[0]
            yield Budget("tokens", remaining, f"{reason} ({options.tokens} tokens)", refills=False)
        if options.allowance:
            remaining = options.allowance - tasks.sum_local_usage(ancestor)[1]
            dollars = format_dollars(options.allowance)
            yield Budget("money", remaining, f"{reason} ({dollars})", refills=False)
        if ancestor.coordinator:
            continue  # Its coordinator has divided the remaining budgets.
        if options.budget and not options.every:
            remaining = options.budget - tasks.sum_task_usage(ancestor)[1]
            yield Budget(
                "money", remaining, f"{reason} ({format_dollars(options.budget)})", refills=False
            )
        if options.plan_budget:
            yield _compute_plan_budget(peer, ancestor, reservations)


def _compute_plan_budget(peer: Context, task: Task, reservations: list[_Reservation]) -> Budget:
    """Return the state of the budget that a task shares with the other tasks of its plan."""
    tasks = peer.home.tasks
    members = {member.id: member for member in tasks.list_by_plan(task.plan or "")}
    # The budget may have been replaced since the caller read the task.
    amount = members.get(task.id, task).options.plan_budget
    spent = sum(tasks.sum_task_usage(member)[1] for member in members.values())
    reserved = 0
    for reservation in reservations:
        if member := members.get(reservation.task):
            if member.state == "running" and member.attempt == reservation.attempt:
                reserved += reservation.allowance[1]
            else:
                spent += reservation.allowance[1]
    refills = spent < amount and reserved > 0
    reason = f"the plan's budget ({format_dollars(amount)}) is " + (
        "reserved for other peers"
        if refills
        else f"exhausted; raise it with `peer task retry {task.id[:8]} --plan --budget DOLLARS`"
    )
    return Budget("money", amount - spent - reserved, reason, refills, amount, reserved)


def to_micro_usd(dollars: float) -> int:
    """Convert a budget to millionths of a dollar. Only zero, which means no limit, becomes zero."""
    return max(round(dollars * 1_000_000), 1) if dollars else 0


def format_dollars(micro_usd: int) -> str:
    """Format millionths of a dollar as `$0.42`, or as `$0.0042` for less than a cent."""
    dollars = micro_usd / 1_000_000
    return f"${dollars:.2f}" if dollars >= 0.01 or not micro_usd else f"${max(dollars, 0.0001):.4f}"
