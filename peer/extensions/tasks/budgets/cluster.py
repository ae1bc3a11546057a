"""Report the cluster's exhausted budgets, and resume waiting tasks when they have refilled."""

from __future__ import annotations

from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.delivery.cluster_budgets import (
    EXHAUSTED_REASON,
    list_cluster_budgets,
)
from peer.trust.governance.authorization import get_authorization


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
