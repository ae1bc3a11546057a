"""Compare the usage that all members report with the charter's budgets for the whole cluster.

There is no central account. Each member adds its own usage to the reports in the others' latest
heartbeats (`peer.kernel.delivery.spending`), and starts no agent while the total has reached a
budget. Nothing is reserved, so agents that run at the same time can each spend the same remainder.

A report cannot be verified. The state of a budget therefore names the member that reports the
most, and revoking a member's key removes its report (SPEND-4).
"""

from __future__ import annotations

from typing import Final

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import JsonModel, format_exact_duration
from peer.trust.governance.authorization import get_authorization
from soma_protocol.governance.documents import CLUSTER_RESOURCES, Budget
from soma_protocol.records import record

EXHAUSTED_REASON: Final = "the cluster's budget is used up"
MICRO_USD_PER_DOLLAR = 1_000_000


@record
class ClusterBudget(JsonModel):
    """The state of a budget for the whole cluster, as far as the local peer knows it.

    Attributes:
        resource: `money` for amounts in US dollars, or `tokens`.
        per: The length of the sliding window, such as `1d`.
        largest_spender: The member that reports the most, or None if nothing was spent.
    """

    resource: str
    amount: float
    per: str
    spent: float
    exhausted: bool
    largest_spender: str | None

    def describe_limit(self) -> str:
        """Return the amount and the window, such as "$20.00 in any 1d"."""
        return f"{self._format_amount(self.amount)} in any {self.per}"

    def describe_use(self) -> str:
        """Return the spent amount and the limit, such as "$3.10 of $20.00 in any 1d"."""
        return f"{self._format_amount(self.spent)} of {self.describe_limit()}"

    def _format_amount(self, amount: float) -> str:
        if self.resource == "tokens":
            return f"{amount:,.0f} tokens"
        return f"${amount:,.4f}" if 0 < amount < 0.01 else f"${amount:,.2f}"


def _evaluate_budget(peer: LocalPeer, budget: Budget) -> ClusterBudget:
    from peer.kernel.delivery import spending  # Deferred: most clusters have no such budget.

    resource = CLUSTER_RESOURCES[budget.resource]
    totals = {
        name: sum(usage.micro_usd if resource == "money" else usage.tokens for usage in entries)
        for name, entries in spending.list_usage_by_member(
            peer, peer.clock.wall_ms() - budget.window_ms
        ).items()
    }
    spent = sum(totals.values())
    is_money = resource == "money"
    return ClusterBudget(
        resource=resource,
        amount=budget.amount / MICRO_USD_PER_DOLLAR if is_money else budget.amount,
        per=format_exact_duration(budget.window_ms),
        spent=spent / MICRO_USD_PER_DOLLAR if is_money else spent,
        exhausted=spent >= budget.amount,
        largest_spender=max(sorted(totals), key=totals.__getitem__) if spent else None,
    )


def list_cluster_budgets(peer: LocalPeer) -> list[ClusterBudget]:
    """Return the state of each budget that the charters set for the whole cluster."""
    budgets = get_authorization(peer).policy.list_cluster_budgets()
    return [_evaluate_budget(peer, budget) for budget in budgets]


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
