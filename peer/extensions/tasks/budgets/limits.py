"""Enforce token and money budgets for tasks that use an agent.

The charter's budgets (`tokens`, and `money` in millionths of a dollar) cover the user's own tasks,
wherever they run, and every agent that runs locally. A task's own budget also covers its subtasks.
Each occurrence of a recurring task gets the full budget. The tasks of a plan share its budget.

A coordinator cannot see the charter of a task's submitter. It spends from an *allowance* instead,
which the submitter has reserved there; see `allowances`.

Spending is the sum of the reported usage of all terms. A coordinator may spend the whole remainder
that it knows of, so during a partition each side may spend it.

Each attempt gets a *portion* of the budgets; see `portions`.
The tasks of watched issues also spend from a daily budget; see `daily`.
The budgets of the whole cluster are not divided into portions; see `cluster`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.agents.turns.limits import sum_own_usage
from peer.extensions.engines.settings import WORK
from peer.extensions.tasks.budgets import daily
from peer.extensions.tasks.budgets.portions import (
    Portion,
    has_local_portion,
    list_portions,
    sum_portion_usage,
)
from peer.extensions.tasks.budgets.spending import find_limited_allowance, sum_spending
from peer.extensions.tasks.storage.allowances import AllowanceStore, Amounts, StoredAllowance
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.wire.tasks import BUILTIN_METHODS, SETTLED_STATES, SHELL, ReasonCode
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import format_usd
from peer.kernel.delivery.cluster_budgets import find_exhausted_reason, list_remaining_micro_usd
from peer.trust.governance.authorization import get_authorization
from soma_protocol import HOUR_MS
from soma_protocol.governance.documents import SQUAD_ROLE_PREFIX
from soma_protocol.records import record

MAX_BUDGET_DOLLARS = 1_000_000
RESOURCES = ("tokens", "money")  # In the order of `Amounts`.
_MONEY = RESOURCES.index("money")
_MOVE_DELAY_MS = 3 * 60_000
_RESERVED_RETRY_MS = 2 * 60_000


@record
class Budget:
    """The current state of one token or money budget that applies to a task.

    Attributes:
        resource: `tokens`, or `money` for amounts in millionths of a dollar.
        remaining: The amount that is neither spent nor reserved.
        exhausted_reason: The message to show once nothing remains.
        refills: Whether the budget recovers by itself, as a charter's does.
        share: The usual portion of one attempt, or 0 for a task's own budget.
        reserved: The amount that other attempts or coordinators may still spend.
        keeps_last_portion: Whether the last portion is left for local agents.
        retry_ms: How long a local task waits if this budget is exhausted and refills.
        reason_code: The code of `exhausted_reason`.
    """

    resource: str
    remaining: int
    exhausted_reason: str
    refills: bool
    share: int = 0
    reserved: int = 0
    keeps_last_portion: bool = False
    retry_ms: int = HOUR_MS
    reason_code: ReasonCode = ""


def find_exhausted_budget(peer: LocalPeer, task: Task) -> Budget | None:
    """Return an exhausted budget that blocks a task's agent, or None if the agent may run."""
    exhausted = [budget for budget in _list_budgets(peer, task) if budget.remaining <= 0]
    if reason := find_exhausted_reason(peer):
        exhausted.insert(0, Budget("money", 0, reason, refills=True, reason_code="cluster_budget"))
    return min(exhausted, key=lambda budget: (budget.refills, not budget.reason_code), default=None)


def remaining_micro_usd(peer: LocalPeer, task: Task) -> int:
    """Return how much a task's agent may still spend, in millionths of a dollar; 0 if unlimited."""
    amounts = [each.remaining for each in _list_budgets(peer, task) if each.resource == "money"]
    return min([*amounts, *list_remaining_micro_usd(peer)], default=0)


def compute_portion(peer: LocalPeer, task: Task) -> Amounts:
    """Return the tokens and money that a task's next attempt may spend. Zero means no limit."""
    portions = [
        (budget.resource, min(budget.remaining, _compute_portion(peer, task, budget)))
        for budget in _list_budgets(peer, task)
    ]
    tokens, micro_usd = (
        min((max(portion, 1) for kind, portion in portions if kind == resource), default=0)
        for resource in RESOURCES
    )
    return tokens, micro_usd


def is_fully_reserved(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task must wait because too much of its budget is promised to others."""
    return any(
        budget.reserved
        and budget.remaining < _compute_portion(peer, task, budget) + budget.keeps_last_portion
        for budget in _list_budgets(peer, task)
    )


def has_budget(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task spends from its own budget, its plan's or its submitter's charter's."""
    if not may_spend(task):
        return False
    if task.options.budget or task.options.plan_budget:
        return True
    if task.is_own:
        return any(get_authorization(peer).policy.get_budgets(resource) for resource in RESOURCES)
    return find_limited_allowance(peer, task) is not None


def await_late_usage(peer: LocalPeer, task: Task) -> None:
    """Delay a moved task with a budget, so that running attempts can report, in a transaction."""
    if task.origin.moved_from and not task.has_failed_over and has_budget(peer, task):
        resume_at = peer.clock.wall_ms() + _MOVE_DELAY_MS
        peer.home[TaskStore].update(task.row_id, not_before_ms=resume_at)


def _compute_portion(peer: LocalPeer, task: Task, budget: Budget) -> int:
    """Return one attempt's portion: the task's own budget, a share, or twice the usage so far."""
    if not budget.share:
        return budget.remaining
    spent = peer.home[TaskStore].sum_task_usage(task)[RESOURCES.index(budget.resource)]
    if task.options.budget and budget.resource == "money":
        return task.options.budget - spent
    return max(budget.share, 2 * spent)


def list_squad_peers(peer: LocalPeer) -> list[str]:
    """Return the full addresses of the other peers that belong to any squad."""
    roster = get_authorization(peer).roster
    return [
        peer.full_address(member.name)
        for member in (roster.members if roster else ())
        if member.active
        and member.name != peer.name
        and any(role.startswith(SQUAD_ROLE_PREFIX) for role in member.roles)
    ]


def _compute_share(peer: LocalPeer, amount: int) -> int:
    """Return an equal part of an amount for each slot of each peer in a squad."""
    slots = peer.settings[WORK].slots * (1 + max(len(list_squad_peers(peer)), 1))
    return -(-amount // slots)


def has_spent_local_portion(peer: LocalPeer, task: Task) -> bool:
    """Return whether the local attempt at a task has used up its portion."""
    return any(budget.remaining <= 0 for budget in _list_local_limits(peer, task))


def passes_on_budget(peer: LocalPeer, parent: Task) -> bool:
    """Return whether a task's subtasks spend from a budget that only the local peer can count."""
    return any(
        task.options.budget or task.options.plan_budget or has_local_portion(peer, task)
        for task in peer.home[TaskStore].list_ancestry(parent)
    )


def may_spend(task: Task) -> bool:
    """Return whether a task might start an agent on another peer, whose methods are unknown."""
    return task.method not in (*BUILTIN_METHODS, SHELL) or bool(task.options.reviewer)


def list_spending_tasks(peer: LocalPeer, coordinator: str, since_ms: int = 0) -> list[Task]:
    """Return the user's tasks on which a coordinator can spend without another command.

    Args:
        peer: The local peer.
        coordinator: The coordinator's full address.
        since_ms: A task that the user has cancelled is left out, even without the coordinator's
            confirmation, if the allowance was last granted before this time.
    """
    allowance = peer.home[AllowanceStore].find("", coordinator)
    is_recent = allowance is None or allowance.terms.revision >= since_ms
    return [
        task
        for task in peer.home[TaskStore].list_own_replicas()
        if task.allowance_holder == coordinator
        and may_spend(task)
        and (is_recent or task.pending_action != "cancel")
        and (
            task.state not in SETTLED_STATES
            or any(can_restart(task, command.action) for command in task.pending_commands)
        )
    ]


def can_restart(task: Task, action: str) -> bool:
    """Return whether a command on a task can lead to new attempts, also at other tasks."""
    # Withdrawing a commit can put later ones into conflict.
    return bool(task.code.landed) if action == "cancel" else action not in ("tell", "merged")


def list_charter_budgets(peer: LocalPeer, coordinator: str = "") -> Iterator[Budget]:
    """Yield the charter's budgets. The allowance of `coordinator`, if any, counts as available."""
    for index, resource in enumerate(RESOURCES):
        for budget in get_authorization(peer).policy.get_budgets(resource):
            since_ms = peer.clock.wall_ms() - budget.window_ms
            reserved = _sum_reserved(peer, index, since_ms, coordinator)
            remaining = budget.amount - sum_own_usage(peer, since_ms)[index] - reserved
            reason = f"the charter's budget of {resource} is exhausted"
            if reserved:
                reason += " or reserved for other peers"
            share = _compute_share(peer, budget.amount)
            yield Budget(resource, remaining, reason, True, share, reserved, True)


def _sum_reserved(peer: LocalPeer, index: int, since_ms: int, exempt_coordinator: str) -> int:
    """Return how much of a resource other peers may still spend on the user's tasks."""
    store = peer.home[AllowanceStore]
    total = 0
    open_ids = set()
    for allowance in store.list_all():
        limit = allowance.terms.limits[index]
        if allowance.submitter or limit is None:
            continue
        if list_spending_tasks(peer, allowance.coordinator, since_ms):
            open_ids.add(allowance.row_id)
            if allowance.coordinator != exempt_coordinator:
                total += max(limit - store.sum_spent(allowance)[index], 0)
    for portion in list_portions(peer):
        is_counted = portion.task.is_own and not portion.is_local and portion.counts_since(since_ms)
        if is_counted and portion.allowance_row_id not in open_ids:
            total += portion.amounts[index]
    return total


def _list_budgets(peer: LocalPeer, task: Task) -> Iterator[Budget]:
    """Yield the charter's budgets, then those of the task, its ancestors and their submitter."""
    ancestry = peer.home[TaskStore].list_ancestry(task)
    if task.runs_here or task.is_replica or task.is_own:
        # The user's own attempt at a replica is paid from its coordinator's allowance.
        root = ancestry[-1]
        is_covered = root.is_own and any(other.runs_here for other in ancestry)
        yield from list_charter_budgets(peer, root.allowance_holder if is_covered else "")
    if task.uses_daily_budget:
        yield from _list_daily_budgets(peer, task)
    for ancestor in ancestry:
        local_limits = _list_local_limits(peer, ancestor)
        yield from local_limits
        if local_limits or ancestor.is_replica:
            return  # The coordinator has divided the remaining budgets.
        options = ancestor.options
        if options.budget and not options.every:
            yield _compute_task_budget(peer, ancestor)
        if options.plan_budget:
            yield _compute_plan_budget(peer, ancestor)
    submitter = ancestry[-1].submitter
    holder = ancestry[-1].allowance_holder
    if submitter and (allowance := peer.home[AllowanceStore].find(submitter, holder)):
        yield from _list_allowance_budgets(peer, ancestry[-1], allowance)


def _list_daily_budgets(peer: LocalPeer, task: Task) -> Iterator[Budget]:
    """Yield a local attempt's portion of a daily budget, or the limits for a new attempt."""
    cost = sum_portion_usage(peer, task)[_MONEY]
    local_limit = peer.home[AllowanceStore].get_local_limit(task.row_id)[_MONEY]
    if task.state == "running" and task.runs_here and local_limit:
        reason = "the attempt used up its portion of the daily budget"
        yield Budget("money", local_limit - cost, reason, refills=True, retry_ms=0)
        return
    # Without this limit, a task that never ends would take the budget of every following day.
    limit = daily.get_limit(peer, task)
    reason = f"the task has cost a whole day's budget ({format_dollars(limit)})"
    yield Budget("money", limit - cost, reason, refills=False)
    spending = daily.compute_spending(peer, task)
    repository = daily.get_paying_repository(task)
    is_only_reserved = daily.compute_available(peer, spending._replace(reserved=0), task)
    yield Budget(
        "money",
        daily.compute_available(peer, spending, task),
        f"the daily budget of {repository} is spent or reserved",
        reason_code="daily_budget",
        refills=True,
        share=daily.get_usual_portion(peer, task),
        reserved=spending.reserved,
        retry_ms=_RESERVED_RETRY_MS if is_only_reserved else HOUR_MS,
    )


def _describe_task_budget(task: Task, amount: str) -> str:
    return f"the budget of task {task.id[:8]} is exhausted ({amount})"


def _list_local_limits(peer: LocalPeer, task: Task) -> list[Budget]:
    """Return the state of the portion that a coordinator gave to the local attempt."""
    amounts = peer.home[AllowanceStore].get_local_limit(task.row_id)
    if not any(amounts) or task.uses_daily_budget or not (task.is_replica or task.runs_here):
        return []
    labels = (f"{amounts[0]} tokens", format_dollars(amounts[_MONEY]))
    usage = peer.home[TaskStore].sum_local_usage(task)
    return [
        Budget(resource, amount - used, _describe_task_budget(task, label), refills=False)
        for resource, amount, used, label in zip(RESOURCES, amounts, usage, labels, strict=True)
        if amount
    ]


def sum_cost(peer: LocalPeer, task: Task) -> int:
    """Return the micro-USD that a task has cost, with its subtasks and reviews."""
    return peer.home[TaskStore].sum_task_usage(task)[_MONEY] + task.origin.review_cost


def _build_budget(
    resource: str, unspent: int, portions: Sequence[Portion], exhausted_reason: str, share: int = 0
) -> Budget:
    """Return the state of a fixed budget, which recovers only when portions return unspent."""
    index = RESOURCES.index(resource)
    reserved = sum(portion.amounts[index] for portion in portions if portion.is_awaited)
    refills = reserved > 0 and unspent > 0
    reason = (
        "the rest of the budget is reserved for other attempts" if refills else exhausted_reason
    )
    return Budget(
        resource, unspent - reserved, reason, refills, share, reserved, retry_ms=_RESERVED_RETRY_MS
    )


def _compute_task_budget(peer: LocalPeer, task: Task) -> Budget:
    """Return the state of a task's own budget."""
    amount = task.options.budget
    portions = [
        portion
        for portion in list_portions(peer)
        if task.id in (portion.task.id, portion.task.cause) and not portion.is_running
    ]
    reason = _describe_task_budget(task, format_dollars(amount))
    return _build_budget("money", amount - sum_cost(peer, task), portions, reason)


def _compute_plan_budget(peer: LocalPeer, task: Task) -> Budget:
    """Return the state of the budget that a task shares with the other tasks of its plan."""
    tasks = peer.home[TaskStore]
    members = {member.id: member for member in tasks.list_by_plan(task.plan or "")}
    # The budget may have been replaced since the caller read the task.
    amount = members.get(task.id, task).options.plan_budget
    spent = sum(sum_cost(peer, member) for member in members.values())
    portions = [
        portion
        for portion in list_portions(peer)
        if portion.task.id in members or portion.task.cause in members
        if portion.task.is_foreign or not portion.is_local
    ]
    reason = (
        f"the plan's budget ({format_dollars(amount)}) is exhausted; raise it with "
        f"`peer task retry {task.id[:8]} --plan --budget DOLLARS`"
    )
    share = max(_compute_share(peer, amount), 1)
    return _build_budget("money", amount - spent, portions, reason, share)


def _list_allowance_budgets(
    peer: LocalPeer, task: Task, allowance: StoredAllowance
) -> Iterator[Budget]:
    """Yield the state of the allowance that a task shares with its submitter's other tasks."""
    terms = allowance.terms
    name = peer.short_name(allowance.submitter)
    for index, (resource, limit) in enumerate(zip(RESOURCES, terms.limits, strict=True)):
        if limit is None:
            continue
        amount = format_dollars(limit) if index == _MONEY else f"{limit} tokens"
        subject = f"the reserved part of {name}'s charter budget ({amount})"
        share = max(terms.shares[index], 1)
        if not limit:  # The submitter tops it up by itself once its charter's budget recovers.
            yield Budget(resource, 0, f"{subject} is not available yet", True, share)
            continue
        unspent = limit - sum_spending(peer, allowance, index)
        portions = [
            each for each in list_portions(peer) if each.allowance_row_id == allowance.row_id
        ]
        reason = f"{subject} is used up; send a new one with `peer task retry {task.id[:8]}`"
        yield _build_budget(resource, unspent, portions, reason, share)


def to_micro_usd(dollars: float) -> int:
    """Convert a budget to millionths of a dollar. Only zero, which means no limit, becomes zero."""
    return max(round(dollars * 1_000_000), 1) if dollars else 0


def format_dollars(micro_usd: int) -> str:
    """Format millionths of a dollar as `$0.42`, or as `$0.0042` for less than a cent."""
    return format_usd(micro_usd / 1_000_000)
