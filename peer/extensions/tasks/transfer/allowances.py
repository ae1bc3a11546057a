"""Grant a coordinator an allowance out of the charter's budgets, so that the submitter can sleep.

All of a submitter's tasks on one coordinator share one allowance. Every submission and command
carries its latest terms, and tops it up as far as the tasks need and the charter allows. It is
never lowered, because the coordinator may have spent it already.

The unspent part is reserved while the coordinator can start an attempt without another command.
After that, the next submission or command opens a new allowance.
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.extensions.tasks.budgets.limits import (
    RESOURCES,
    Budget,
    list_charter_budgets,
    list_spending_tasks,
    list_squad_peers,
)
from peer.extensions.tasks.lifecycle import updates
from peer.extensions.tasks.storage.allowances import AllowanceStore
from peer.extensions.tasks.storage.rows import LOCAL_PEER, Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.storage.sync import TaskSyncStore
from peer.extensions.tasks.wire.task_messages import Allowance, TaskEvent
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol import limits


def is_open(peer: LocalPeer, coordinator: str) -> bool:
    """Return whether a coordinator has been sent a task on which it can still spend."""
    unsent = {row_id for row_id, _ in peer.home[TaskSyncStore].list_unsent_submissions()}
    return any(task.row_id not in unsent for task in list_spending_tasks(peer, coordinator))


def grant_allowance(peer: LocalPeer, coordinator: str, *, was_open: bool) -> Allowance:
    """Open or top up a coordinator's allowance and return it, inside a transaction.

    Args:
        peer: The local peer, which is the submitter.
        coordinator: The coordinator's full address.
        was_open: The result of `is_open` before the caller stored its tasks or its command.
    """
    store = peer.home[AllowanceStore]
    stored = store.find("", coordinator)
    revision = max(peer.clock.wall_ms(), stored.terms.revision + 1 if stored else 0)
    if stored is None or not was_open:
        store.put("", coordinator, Allowance(opened_at=revision, revision=revision))
        stored = store.find("", coordinator)
        assert stored is not None
    charter = list(list_charter_budgets(peer, coordinator))
    tasks = _list_funded_tasks(peer, coordinator) if charter else []
    new_limits: list[int | None] = []
    shares = []
    for index, resource in enumerate(RESOURCES):
        applicable = [budget for budget in charter if budget.resource == resource]
        shares.append(min((budget.share for budget in applicable), default=0))
        if not applicable:
            new_limits.append(None)
            continue
        amount = min(_compute_amount(peer, tasks, budget) for budget in applicable)
        limit = max(store.sum_spent(stored)[index] + amount, stored.terms.limits[index] or 0)
        new_limits.append(min(limit, limits.int_abs_max))
    terms = Allowance(
        opened_at=stored.terms.opened_at,
        revision=revision,
        tokens=new_limits[0],
        micro_usd=new_limits[1],
        share_tokens=shares[0],
        share_micro_usd=shares[1],
    )
    store.put("", coordinator, terms)
    return terms


def _list_funded_tasks(peer: LocalPeer, coordinator: str) -> list[Task]:
    """Return the tasks that can spend, and those that a pending command may restart with them."""
    tasks = {task.id: task for task in list_spending_tasks(peer, coordinator)}
    queue_ids = {task.code.queue for task in tasks.values() if task.pending_commands} - {None}
    for task in peer.home[TaskStore].list_own_replicas():
        if task.allowance_holder != coordinator or task.is_merged or task.state == "cancelled":
            continue
        is_dependent = task.state == "failed" and any(
            other.id in tasks for other in peer.home[TaskStore].list_dependencies(task)
        )
        if is_dependent or (task.code.landed and task.code.queue in queue_ids):
            tasks[task.id] = task
    return list(tasks.values())


def _compute_amount(peer: LocalPeer, tasks: Sequence[Task], budget: Budget) -> int:
    """Return the unspent amount that a coordinator should have of one of the charter's budgets."""
    available = max(budget.remaining, 0)
    need = _sum_own_budgets(peer, tasks) if budget.resource == "money" else None
    if need is not None or not tasks:
        return min(need or 0, available)
    # One share stays for local agents. Outside a squad, other peers may be given tasks next.
    kept_shares = 1
    if not any(task.options.squad for task in tasks):
        others = set(list_squad_peers(peer)) - {tasks[0].coordinator}
        kept_shares += sum(not is_open(peer, address) for address in others)
    return max(available - kept_shares * budget.share, -(-available // 2))


def _sum_own_budgets(peer: LocalPeer, tasks: Sequence[Task]) -> int | None:
    """Return the money that the tasks' and their plans' budgets leave, or None if unlimited."""
    store = peer.home[TaskStore]
    remainders = {}
    for task in tasks:
        # A review spends from the budget of the reviewed task.
        ancestry = store.list_ancestry(task)
        limited = (other for other in ancestry if other.options.budget or other.options.plan_budget)
        owner = next(limited, None)
        if owner is None:
            return None
        if not owner.options.plan_budget:
            remainders[owner.id] = owner.options.budget - store.sum_task_usage(owner)[1]
        elif owner.plan and owner.plan not in remainders:
            spent = sum(store.sum_task_usage(each)[1] for each in store.list_by_plan(owner.plan))
            remainders[owner.plan] = owner.options.plan_budget - spent
    return sum(max(remainder, 0) for remainder in remainders.values())


def top_up_empty_allowances(peer: LocalPeer) -> None:
    """Send an allowance to each coordinator that got none because the charter had nothing left."""
    for stored in peer.home[AllowanceStore].list_all():
        coordinator = stored.coordinator
        if stored.submitter or 0 not in stored.terms.limits:
            continue
        tasks = list_spending_tasks(peer, coordinator)
        accepted = [task for task in tasks if task.state != "submitted"]
        charter = list_charter_budgets(peer, coordinator)
        if accepted and all(_compute_amount(peer, tasks, budget) for budget in charter):
            with peer.home.transaction():
                terms = grant_allowance(peer, coordinator, was_open=True)
                task = accepted[0]
                event = TaskEvent(task=task.id, term=task.term, action="sync", allowance=terms)
                updates.send_update(peer, task.coordinator, event)
                peer.home[TaskSyncStore].set_standbys(task.row_id, task.standbys)


def receive_allowance(
    peer: LocalPeer, submitter: str, terms: Allowance | None, holder: str = ""
) -> None:
    """Store a submitter's allowance, unless a newer one has already arrived.

    `holder` is the `allowance_holder` of its tasks. Must be called inside a transaction.
    """
    if holder == peer.address:
        holder = LOCAL_PEER
    stored = peer.home[AllowanceStore].find(submitter, holder)
    if terms is not None and (stored is None or terms.revision > stored.terms.revision):
        peer.home[AllowanceStore].put(submitter, holder, terms)
