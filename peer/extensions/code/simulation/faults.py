"""The faults that only affect tasks."""

from __future__ import annotations

from peer.extensions.code.simulation.state import TaskLedger
from peer.simulation.faults import register_fault
from peer.simulation.instance import Instance
from peer.simulation.rng import SeededRng
from peer.simulation.world import World
from soma_protocol import DAY_MS
from soma_protocol.governance.documents import Budget


@register_fault("tight-budget")
def inject_tight_budget(world: World, instance: Instance, rng: SeededRng) -> str | None:
    """Limit the cost of each task or plan, or of all tasks in the charter, until the quiet phase.

    Args:
        world: The simulated network.
        instance: The peer in whose slot the fault occurs.
        rng: The source of random choices.

    Returns:
        A description of the fault, or None if it could not be injected.
    """
    ledger = world[TaskLedger]
    if not world.user_name or ledger.predecessors or ledger.budget:
        return None
    dollars = rng.choice((1, 2, 4, 8, 50))
    if world.make_rng("task budget").roll_permille(333):
        ledger.task_budget = dollars * 200_000
        return f"each task may cost ${dollars / 5}"
    budget = Budget(resource="money", amount=dollars * 1_000_000, window_ms=30 * DAY_MS)
    if rng.roll_permille(500) or not world.steward.amend_charter(budgets=(budget,)):
        ledger.plan_budget = budget.amount
        return f"each plan may cost ${dollars}"
    ledger.charter_budget = budget.amount
    world.schedule_recovery(budget.window_ms, lambda: world.steward.amend_charter(budgets=()))
    return f"the charter allows ${dollars}"
