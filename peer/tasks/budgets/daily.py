"""Account for the daily budget of autonomy.

The budget covers every task that autonomy starts, with its subtasks, on whichever peer it runs. The
local peer coordinates all of them, so it sees every attempt before that starts.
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


def compute_spending(peer: LocalPeer, *, excluded: Task | None = None) -> Spending:
    """Return how much of the daily budget is in use, without the local portion of `excluded`."""
    since_ms = peer.clock.wall_ms() - DAY_MS
    reserved = sum(
        portion.amounts[1]
        for portion in list_portions(peer)
        if portion.task.is_autonomous and portion.counts_since(since_ms)
        if not (portion.is_local and excluded is not None and portion.task.id == excluded.id)
    )
    return Spending(sum(sum_costs(peer, since_ms).values()), reserved)


def sum_costs(peer: LocalPeer, since_ms: int) -> dict[int, int]:
    """Return the cost of each autonomous task since a time, by row id.

    A run more than a day in the future ran under a wrong clock, and would count for years.
    """
    return peer.home.tasks.sum_autonomous_cost(since_ms, peer.clock.wall_ms() + DAY_MS)


def _compute_usable_rest(limit: int, used: int) -> int:
    """Return the rest of a limit, or 0 if it is too small for an agent to start."""
    return limit - used if limit - used >= min(MIN_RUN_COST, limit // 4) else 0


def compute_available(peer: LocalPeer, spending: Spending, *, is_for_goal: bool) -> int:
    """Return how much a new attempt may spend, or 0 if too little is left for an agent to start.

    Args:
        peer: The local peer.
        spending: The result of `compute_spending`.
        is_for_goal: Whether the attempt plans or works on a goal, instead of answering or voting.
    """
    limit = get_daily_budget(peer)
    if is_for_goal:
        limit -= limit * (100 - _GOAL_PERCENT) // 100
    return _compute_usable_rest(limit, spending.spent + spending.reserved)


def can_pursue_goals(peer: LocalPeer) -> bool:
    """Return whether enough of the daily budget is left to plan or work on a goal now."""
    return compute_available(peer, compute_spending(peer), is_for_goal=True) > 0


def get_usual_portion(peer: LocalPeer) -> int:
    """Return the portion of a task's first attempt, provided that enough is available."""
    return max(get_daily_budget(peer) // _PORTIONS_PER_DAY, _MIN_PORTION)


def estimate_cost(tokens: int, elapsed_ms: int) -> int:
    """Estimate the cost of a run whose engine has reported none, from its tokens and time."""
    return max(tokens * _COST_PER_TOKEN, elapsed_ms // _MS_PER_CENT * _CENT)
