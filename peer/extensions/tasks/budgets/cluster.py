"""Enforce the charter's budgets for all members of a cluster together.

There is no central account. Each member adds its own usage to the reports in the others' latest
heartbeats (`peer.kernel.delivery.spending`), and starts no agent while the total has reached a
budget. Nothing is reserved, so agents that run at the same time can each spend the same remainder.
"""

from __future__ import annotations

from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.delivery.cluster_budgets import (
    EXHAUSTED_REASON,
    MICRO_USD_PER_DOLLAR,
    list_cluster_budgets,
)
from peer.kernel.storage.usage import UsageStore
from peer.trust.governance.authorization import get_authorization


def sum_own_usage(peer: LocalPeer, since_ms: int) -> tuple[int, int]:
    """Return the tokens and micro-USD since a local time for the charter's budgets per peer."""
    tokens, micro_usd = peer.home[TaskStore].sum_usage(since_ms)
    for usage in peer.home[UsageStore].list_turn_usage(since_ms, peer.clock.wall_ms()):
        tokens += usage.tokens
        micro_usd += usage.micro_usd
    return tokens, micro_usd


def find_exhausted_reason(peer: LocalPeer) -> str:
    """Return why the cluster's budgets let no agent run, or "" if agents may run."""
    exhausted = (budget for budget in list_cluster_budgets(peer) if budget.exhausted)
    return next((f"{EXHAUSTED_REASON} ({budget.describe_limit()})" for budget in exhausted), "")


def list_remaining_micro_usd(peer: LocalPeer) -> list[int]:
    """Return the remainder of each money budget. It is at least 1, because 0 means no limit."""
    return [
        max(round((budget.amount - budget.spent) * MICRO_USD_PER_DOLLAR), 1)
        for budget in list_cluster_budgets(peer)
        if budget.resource == "money"
    ]


def review_cluster_budgets(peer: LocalPeer) -> None:
    """Keep a problem open for each exhausted budget, and resume waiting tasks if there is none."""
    exhausted = {
        f"{budget.resource}:{budget.amount}:{budget.per}": budget
        for budget in list_cluster_budgets(peer)
        if budget.exhausted
    }
    problems = peer.home.problems
    now_ms = peer.clock.wall_ms()
    postponed = [] if exhausted else peer.home[TaskStore].list_postponed("cluster_budget")
    if problems.get_subjects("cluster_budget") == set(exhausted) and not postponed:
        return
    # Each steward's own mailbox tells its steward, so that the members need not.
    is_steward = get_authorization(peer).is_mailbox
    with peer.home.transaction():
        problems.resolve_all("cluster_budget", now_ms, keep=exhausted)
        for key, budget in exhausted.items():
            text = f"{EXHAUSTED_REASON} ({budget.describe_limit()}), so no agent starts"
            if budget.largest_spender:
                text += f"; {budget.largest_spender} reported the most"
            remedy = (
                f"check `peer status spend --by peer --since {budget.per}`, then wait, or have a "
                "steward raise the budget in the charter"
            )
            problems.open(
                "cluster_budget", "critical" if is_steward else "warn", text, remedy, now_ms, key
            )
        for row_id in postponed:
            peer.home[TaskStore].update(row_id, not_before_ms=0, reason="")
        peer.home[TaskStore].promote_due(now_ms)
