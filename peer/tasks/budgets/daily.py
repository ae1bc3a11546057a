"""Account for the daily budgets of autonomy and of watched repositories.

The budget covers every task that autonomy starts, with its subtasks, on whichever peer it runs. The
local peer coordinates all of them, so it sees every attempt before that starts.
A watched repository's budget does the same for the tasks of its issues and their reviews.
A cost counts for 24 hours after its run has ended.

`limits` combines this budget with the others. All amounts are in millionths of a dollar.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.core.autonomy import get_daily_budget
from peer.core.local_peer import LocalPeer
from peer.storage.tasks.rows import Task
from peer.tasks.budgets.portions import list_portions
from soma_protocol import DAY_MS

# These rates apply to engines that report no cost.
MIN_RUN_COST = 100_000
_COST_PER_TOKEN = 5
_CENT = 10_000
_MS_PER_CENT = 12_000  # Five cents a minute.

_GOAL_PERCENT = 80  # The rest of the budget is kept for answers and votes.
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


def get_paying_repository(task: Task | None) -> str:
    """Return the URL of the repository whose daily budget pays for a task, or ""."""
    forge = task.origin.forge if task else None
    return forge.repository if forge and forge.daily_budget else ""


def get_limit(peer: LocalPeer, task: Task | None = None) -> int:
    """Return the present amount of the daily budget that pays for a task; by default autonomy's."""
    forge = task.origin.forge if task else None
    if forge is None or not forge.daily_budget:
        return get_daily_budget(peer)
    watched = peer.home.forge_repositories.find(forge.repository)
    return (watched.daily_budget if watched else 0) or forge.daily_budget


def compute_spending(peer: LocalPeer, *, excluded: Task | None = None) -> Spending:
    """Return how much of a daily budget is in use, without the local portion of `excluded`.

    The budget is the one that pays for that task, or else autonomy's.
    """
    repository = get_paying_repository(excluded)
    since_ms = peer.clock.wall_ms() - DAY_MS
    reserved = sum(
        portion.amounts[1]
        for portion in list_portions(peer)
        if portion.task.uses_daily_budget and portion.counts_since(since_ms)
        if get_paying_repository(portion.task) == repository
        if not (portion.is_local and excluded is not None and portion.task.id == excluded.id)
    )
    return Spending(sum(sum_costs(peer, since_ms, repository).values()), reserved)


def sum_costs(peer: LocalPeer, since_ms: int, repository: str = "") -> dict[int, int]:
    """Return the cost of each task of autonomy or a watched repository since a time, by row id.

    A run more than a day in the future ran under a wrong clock, and would count for years.
    """
    return peer.home.tasks.sum_daily_cost(since_ms, peer.clock.wall_ms() + DAY_MS, repository)


def _compute_usable_rest(limit: int, used: int) -> int:
    """Return the rest of a limit, or 0 if it is too small for an agent to start."""
    return limit - used if limit - used >= min(MIN_RUN_COST, limit // 4) else 0


def compute_available(
    peer: LocalPeer, spending: Spending, task: Task | None = None, *, is_for_goal: bool
) -> int:
    """Return how much a new attempt may spend, or 0 if too little is left for an agent to start.

    Args:
        peer: The local peer.
        spending: The result of `compute_spending`.
        task: Selects the budget, as for `get_limit`.
        is_for_goal: Whether the attempt plans or works on a goal, instead of answering or voting.
    """
    limit = get_limit(peer, task)
    if is_for_goal:
        limit -= limit * (100 - _GOAL_PERCENT) // 100
    return _compute_usable_rest(limit, spending.spent + spending.reserved)


def can_pursue_goals(peer: LocalPeer) -> bool:
    """Return whether enough of the daily budget is left to plan or work on a goal now."""
    return compute_available(peer, compute_spending(peer), is_for_goal=True) > 0


def get_usual_portion(peer: LocalPeer, task: Task | None = None) -> int:
    """Return the portion of a task's first attempt, provided that enough is available."""
    return max(get_limit(peer, task) // _PORTIONS_PER_DAY, _MIN_PORTION)


def estimate_cost(tokens: int, elapsed_ms: int) -> int:
    """Estimate the cost of a run whose engine has reported none, from its tokens and time."""
    return max(tokens * _COST_PER_TOKEN, elapsed_ms // _MS_PER_CENT * _CENT)
