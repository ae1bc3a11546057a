"""Account for the daily budgets of watched repositories.

A budget covers the tasks of a repository's issues and their reviews, on whichever peer they run.
The local peer coordinates all of them, so it sees every attempt before that starts.
A cost counts for 24 hours after its run has ended.

`limits` combines this budget with the others. All amounts are in millionths of a dollar.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.extensions.tasks.budgets.portions import list_portions
from peer.extensions.tasks.hooks import TaskHooks
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.extension_points import list_hooks
from soma_protocol import DAY_MS

MIN_RUN_COST = 100_000  # For an engine that reports no cost.

_PORTIONS_PER_DAY = 4
_MIN_PORTION = 500_000


class Spending(NamedTuple):
    """The state of the daily budget.

    Attributes:
        spent: The cost of the last 24 hours.
        reserved: The amount that running attempts, or workers that have not reported, may add.
    """

    spent: int
    reserved: int


def get_paying_repository(task: Task) -> str:
    """Return the URL of the repository whose daily budget pays for a task, or ""."""
    forge = task.origin.forge
    return forge.repository if forge and forge.daily_budget else ""


def get_limit(peer: LocalPeer, task: Task) -> int:
    """Return the present amount of the daily budget that pays for a task, which must have one."""
    forge = task.origin.forge
    assert forge is not None
    amounts = (hooks.get_daily_budget(peer, forge.repository) for hooks in list_hooks(TaskHooks))
    return next(filter(None, amounts), forge.daily_budget)


def compute_spending(peer: LocalPeer, task: Task) -> Spending:
    """Return how much of a task's daily budget is in use, without the task's own local portion."""
    repository = get_paying_repository(task)
    since_ms = peer.clock.wall_ms() - DAY_MS
    reserved = sum(
        portion.amounts[1]
        for portion in list_portions(peer)
        if portion.task.uses_daily_budget and portion.counts_since(since_ms)
        if get_paying_repository(portion.task) == repository
        if not (portion.is_local and portion.task.id == task.id)
    )
    return Spending(sum(sum_costs(peer, since_ms, repository).values()), reserved)


def sum_costs(peer: LocalPeer, since_ms: int, repository: str) -> dict[int, int]:
    """Return the cost of each task of a watched repository since a time, by row id.

    A run more than a day in the future ran under a wrong clock, and would count for years.
    """
    return peer.home[TaskStore].sum_daily_cost(since_ms, peer.clock.wall_ms() + DAY_MS, repository)


def compute_available(peer: LocalPeer, spending: Spending, task: Task) -> int:
    """Return how much a task's attempt may spend, or 0 if too little is left to start an agent."""
    limit = get_limit(peer, task)
    rest = limit - spending.spent - spending.reserved
    return rest if rest >= min(MIN_RUN_COST, limit // 4) else 0


def get_usual_portion(peer: LocalPeer, task: Task) -> int:
    """Return the portion of a task's first attempt, provided that enough is available."""
    return max(get_limit(peer, task) // _PORTIONS_PER_DAY, _MIN_PORTION)
