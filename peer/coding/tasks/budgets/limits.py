"""Enforce the budgets of tasks that use an agent. Money is in millionths of a dollar.

A task's budget also covers its subtasks and reviews, and the tasks of a plan share the plan's. The
tasks of a watched repository share its daily budget. Their coordinator enforces all three.

A worker reports its usage only when its attempt ends. Each attempt therefore gets a *portion* of
these budgets, which is reserved while it runs. Usage that is never reported is not counted, so a
crash can exceed a budget, and during a partition each side may spend the remainder.

The charter's budgets limit each peer. Nothing of them is reserved.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_messages import ForgeOrigin
from peer.coding.tasks.wire.tasks import ReasonCode
from peer.engines.settings import WORK
from peer.home.local_peer import LocalPeer
from peer.home.storage.usage import MAX_USAGE
from peer.home.text import format_usd
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import list_squad_workers
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.errors import UsageError
from soma_protocol.records import record

MAX_BUDGET_DOLLARS = 1_000_000
MIN_RUN_CHARGE = 100_000  # For an engine that reports no cost.
_PORTIONS_PER_DAY = 4
_MIN_DAILY_PORTION = 500_000
_RESERVED_RETRY_MS = 2 * 60_000


@record
class Budget:
    """The current state of one budget that applies to a task.

    Attributes:
        remaining: The amount that is neither spent nor reserved.
        exhausted_reason: The message to show once nothing remains.
        refills: Whether the budget recovers by itself.
        share: The usual portion of one attempt, or 0 if it gets all that remains.
        reserved: The amount that other attempts may still spend.
        reason_code: The code of `exhausted_reason`.
        resource: `money` or `tokens`.
    """

    remaining: int
    exhausted_reason: str
    refills: bool = False
    share: int = 0
    reserved: int = 0
    reason_code: ReasonCode = ""
    resource: str = "money"

    @property
    def retry_ms(self) -> int:
        """The delay of a local task, in milliseconds, if this budget is exhausted and refills."""
        return _RESERVED_RETRY_MS if self.reserved else HOUR_MS


def find_exhausted_budget(peer: LocalPeer, task: Task) -> Budget | None:
    """Return an exhausted budget that blocks a task's agent, or None if the agent may run."""
    budgets = list(_list_task_budgets(peer, task))
    if task.runs_here or task.is_own:
        budgets += list_charter_budgets(peer)
    exhausted = (budget for budget in budgets if budget.remaining <= 0)
    return min(exhausted, key=lambda budget: budget.refills, default=None)


def remaining_micro_usd(peer: LocalPeer, task: Task) -> int:
    """Return how much a task's local agent may still spend, or 0 if that is unlimited."""
    budgets = (*list_charter_budgets(peer), *_list_task_budgets(peer, task))
    amounts = [budget.remaining for budget in budgets if budget.resource == "money"]
    return min(amounts, default=0)


def list_charter_budgets(peer: LocalPeer) -> Iterator[Budget]:
    """Yield the budgets for all local agents and the reported usage of the user's remote tasks."""
    for resource in ("tokens", "money"):
        for budget in get_authorization(peer).policy.get_budgets(resource):
            since_ms = peer.clock.wall_ms() - budget.window_ms
            usage = peer.home[TaskStore].sum_usage(since_ms)
            spent = usage.spent if resource == "money" else usage.tokens
            reason = f"the charter's budget of {resource} is exhausted"
            yield Budget(budget.amount - spent, reason, refills=True, resource=resource)


def is_charter_exhausted(peer: LocalPeer) -> bool:
    """Return whether the local peer has used up one of its budgets in the charter."""
    return any(budget.remaining <= 0 for budget in list_charter_budgets(peer))


def reserve_portion(peer: LocalPeer, task: Task) -> None:
    """Give the attempt that a coordinator is starting its portion, inside a transaction."""
    portions = (
        max(min(budget.remaining, _compute_portion(peer, task, budget)), 1)
        for budget in _list_task_budgets(peer, task._replace(cost_limit=0))
    )
    set_portion(peer, task, min(portions, default=0))


def set_portion(peer: LocalPeer, task: Task, micro_usd: int) -> None:
    """Limit a task's current attempt, inside a transaction. Zero means no limit."""
    store = peer.home[TaskStore]
    limit = micro_usd and min(micro_usd, MAX_USAGE) + store.sum_local_usage(task).spent
    store.update(task.row_id, cost_limit=limit)


def get_portion(peer: LocalPeer, task: Task) -> int:
    """Return the part of an attempt's portion that has not been spent on this machine."""
    return max(task.cost_limit - peer.home[TaskStore].sum_local_usage(task).spent, 0)


def has_spent_local_portion(peer: LocalPeer, task: Task) -> bool:
    """Return whether the local attempt at a task has used up its portion."""
    return bool(task.cost_limit) and not get_portion(peer, task)


def is_fully_reserved(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task must wait because too much of its budget is promised to others."""
    return any(
        budget.reserved and budget.remaining < _compute_portion(peer, task, budget)
        for budget in _list_task_budgets(peer, task)
    )


def check_subtask(peer: LocalPeer, parent: Task, options: TaskOptions) -> None:
    """Raise UsageError if a subtask would spend an ancestor's budget on another peer.

    Other peers report only afterwards, so each such subtask could spend the whole remainder.
    """
    ancestry = peer.home[TaskStore].list_ancestry(parent)
    if (options.is_remote or options.reviewer) and any(map(_has_budget, ancestry)):
        raise UsageError(
            "the subtasks of a task with a budget must run on its machine",
            "name no peer, squad or reviewer",
        )


def _has_budget(task: Task) -> bool:
    return bool(task.options.budget or task.options.plan_budget or task.cost_limit)


def sum_cost(peer: LocalPeer, task: Task) -> int:
    """Return the cost of a task, with its subtasks and reviews."""
    return peer.home[TaskStore].sum_task_usage(task).spent + task.origin.review_cost


def _compute_portion(peer: LocalPeer, task: Task, budget: Budget) -> int:
    """Return one attempt's portion: the task's own budget, a share, or twice its cost so far."""
    if not budget.share:
        return budget.remaining
    spent = sum_cost(peer, task)
    return task.options.budget - spent if task.options.budget else max(budget.share, 2 * spent)


def _list_task_budgets(peer: LocalPeer, task: Task) -> Iterator[Budget]:
    """Yield the budgets of a task and its ancestors, or the portion that stands for them."""
    for ancestor in peer.home[TaskStore].list_ancestry(task):
        options = ancestor.options
        reason = f"the budget of task {ancestor.id[:8]} is exhausted"
        if ancestor.cost_limit:
            yield Budget(get_portion(peer, ancestor), reason)
        elif ancestor.is_replica and ancestor.id != task.id and _has_budget(ancestor):
            yield Budget(0, f"its budget ended with the attempt at task {ancestor.id[:8]}")
        if ancestor.cost_limit or ancestor.is_replica:
            return
        if options.budget and not options.every:
            remaining = options.budget - sum_cost(peer, ancestor)
            yield Budget(remaining, f"{reason} ({format_dollars(options.budget)})")
        if options.plan_budget:
            yield _compute_plan_budget(peer, ancestor)
    if task.uses_daily_budget and task.origin.forge:
        yield from _list_daily_budgets(peer, task, task.origin.forge)


def _sum_portions(peer: LocalPeer, tasks: Iterable[Task]) -> int:
    return sum(get_portion(peer, task) for task in tasks)


def _compute_plan_budget(peer: LocalPeer, task: Task) -> Budget:
    """Return the state of the budget that a task shares with the other tasks of its plan."""
    store = peer.home[TaskStore]
    members = {member.id: member for member in store.list_by_plan(task.plan or "")}
    # The budget may have been replaced since the caller read the task.
    amount = members.get(task.id, task).options.plan_budget
    unspent = amount - sum(sum_cost(peer, member) for member in members.values())
    reserved = _sum_portions(
        peer, (each for each in store.list_funded(task) if {each.id, each.cause} & members.keys())
    )
    reason = (
        f"the plan's budget ({format_dollars(amount)}) is exhausted; raise it with "
        f"`peer task retry {task.id[:8]} --plan --budget DOLLARS`"
    )
    if refills := reserved > 0 and unspent > 0:
        reason = "the rest of the budget is reserved for other attempts"
    slots = peer.settings[WORK].slots * max(len(list_squad_workers(peer, task.options.squad)), 2)
    return Budget(unspent - reserved, reason, refills, max(amount // slots, 1), reserved)


def _list_daily_budgets(peer: LocalPeer, task: Task, forge: ForgeOrigin) -> Iterator[Budget]:
    """Yield the limits of a watched repository, where a cost counts for 24 hours after its run."""
    from peer.coding.forge.storage.forge import ForgeRepositoryStore

    store = peer.home[TaskStore]
    watched = peer.home[ForgeRepositoryStore].find(forge.repository)  # Its budget may be newer.
    amount = (watched.daily_budget if watched else 0) or forge.daily_budget
    # Without this limit, a task that never ends would take the budget of every following day.
    reason = f"the task has cost a whole day's budget ({format_dollars(amount)})"
    yield Budget(amount - sum_cost(peer, task), reason)
    others = [
        other
        for other in store.list_funded(task)
        if other.origin.forge and other.origin.forge.repository == forge.repository
    ]
    reserved = _sum_portions(peer, others)
    now_ms = peer.clock.wall_ms()
    # A run more than a day ahead ran under a wrong clock, and would count for years.
    spent = store.sum_daily_cost(now_ms - DAY_MS, now_ms + DAY_MS, forge.repository)
    rest = amount - spent - reserved
    yield Budget(
        rest if rest >= min(MIN_RUN_CHARGE, amount // _PORTIONS_PER_DAY) else 0,
        f"the daily budget of {forge.repository} is spent or reserved",
        refills=True,
        share=max(amount // _PORTIONS_PER_DAY, _MIN_DAILY_PORTION),
        reserved=reserved,
        reason_code="daily_budget",
    )


def to_micro_usd(dollars: float) -> int:
    """Convert a budget to millionths of a dollar. Only zero, which means no limit, becomes zero."""
    return max(round(dollars * 1_000_000), 1) if dollars else 0


def format_dollars(micro_usd: int) -> str:
    """Format millionths of a dollar as `$0.42`, or as `$0.0042` for less than a cent."""
    return format_usd(micro_usd / 1_000_000)
