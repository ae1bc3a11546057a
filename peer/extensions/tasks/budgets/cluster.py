"""Enforce the charter's budgets for all members of a cluster together.

There is no central account. Each member adds its own usage to the reports in the others' latest
heartbeats (`peer.kernel.delivery.spending`), and starts no agent while the total has reached a
budget. Nothing is reserved, so agents that run at the same time can each spend the same remainder.

A report cannot be verified. The state of a budget therefore names the member that reports the
most, and revoking a member's key removes its report (SPEND-4).
"""

from __future__ import annotations

from typing import Final

from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import JsonModel, format_exact_duration
from peer.kernel.storage.usage import UsageStore
from peer.trust.governance.authorization import get_authorization
from soma_protocol.governance.documents import CLUSTER_RESOURCES, Budget
from soma_protocol.records import record

EXHAUSTED_REASON: Final = "the cluster's budget is used up"
_MICRO_USD_PER_DOLLAR = 1_000_000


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


def sum_own_usage(peer: LocalPeer, since_ms: int) -> tuple[int, int]:
    """Return the tokens and micro-USD since a local time for the charter's budgets per peer."""
    tokens, micro_usd = peer.home[TaskStore].sum_usage(since_ms)
    for usage in peer.home[UsageStore].list_turn_usage(since_ms, peer.clock.wall_ms()):
        tokens += usage.tokens
        micro_usd += usage.micro_usd
    return tokens, micro_usd


def _evaluate_budget(peer: LocalPeer, budget: Budget) -> ClusterBudget:
    from peer.kernel.delivery import spending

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
        amount=budget.amount / _MICRO_USD_PER_DOLLAR if is_money else budget.amount,
        per=format_exact_duration(budget.window_ms),
        spent=spent / _MICRO_USD_PER_DOLLAR if is_money else spent,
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
        max(round((budget.amount - budget.spent) * _MICRO_USD_PER_DOLLAR), 1)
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
