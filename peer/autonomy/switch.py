"""Turn autonomy on and off, and decide whether an autonomous task may start.

With autonomy on, ticks add tasks that answer questions (`answers`), plan and work on goals
(`brain`) and vote (`votes`). They are marked with `origin.autonomous`, which subtasks
inherit, and the daily budget pays for them (`peer.tasks.budgets.daily`).
"""

from __future__ import annotations

import os
from typing import Any

from peer.agents.base.accounts import record_user_environment
from peer.autonomy import votes
from peer.core.caller import require_user
from peer.core.local_peer import LocalPeer
from peer.git.user_repository import UserRepository
from peer.storage import state_keys
from peer.storage.tasks.rows import Task
from peer.tasks.budgets import limits
from peer.tasks.budgets.portions import set_local_portion
from peer.tasks.dispatch import assign
from peer.tasks.lifecycle import transitions
from peer.tasks.lifecycle.methods import uses_agent
from peer.tasks.lifecycle.states import OPEN_STATES
from soma_protocol.errors import UsageError

_TURNED_OFF = "autonomy was turned off"


def enable_autonomy(
    peer: LocalPeer, budget: float | None = None, repository: str | None = None
) -> None:
    """Let the peer answer questions, pursue goals and vote on its own.

    Args:
        peer: The local peer.
        budget: The limit for any 24 hours, in US dollars. None keeps the current one.
        repository: The git repository in which tasks for goals may change code. None keeps the
            current one, and "" removes it.

    Raises:
        HumanNeededError: The caller is an agent.
        UsageError: The budget or the repository is invalid.
    """
    require_user(peer.caller, "turn autonomy on or change its budget")
    now_ms = peer.clock.wall_ms()
    values: dict[state_keys.Key[Any], str | int] = {state_keys.AUTONOMY_ENABLED_AT: max(now_ms, 1)}
    if budget is not None:
        if not 0 < budget <= limits.MAX_BUDGET_DOLLARS:
            raise UsageError(
                f"invalid budget {budget:g}; give dollars a day, above 0 and at most "
                f"{limits.MAX_BUDGET_DOLLARS:,}"
            )
        values[state_keys.AUTONOMY_BUDGET] = limits.to_micro_usd(budget)
    if repository is not None:
        values[state_keys.AUTONOMY_REPOSITORY] = (
            repository and UserRepository(os.path.abspath(repository)).path
        )
    record_user_environment(peer)
    with peer.home.transaction():
        peer.home.state.put_all(values)
        for row_id in peer.home.tasks.list_postponed("daily_budget"):  # It may be larger now.
            peer.home.tasks.update(row_id, not_before_ms=0)
        peer.home.tasks.promote_due(now_ms)


def disable_autonomy(peer: LocalPeer) -> list[Task]:
    """Turn autonomy off, and stop its queued and running tasks, also on other peers.

    Finished results stay, and so do the budget and the repository for the next time.

    Returns:
        The tasks that were stopped.
    """
    require_user(peer.caller, "turn autonomy off")
    store = peer.home.tasks
    with peer.home.transaction():
        peer.home.state.delete(state_keys.AUTONOMY_ENABLED_AT)
        states = (state for state in OPEN_STATES if state != "review")
        # The newest task is stopped first, so that none fails because of a stopped predecessor.
        stopped = [task for task in store.list_by_state(states) if task.is_autonomous]
        for task in stopped:
            transitions.apply_cancellation(peer, store.get_by_row_id(task.row_id), _TURNED_OFF)
    assign.sync_tasks(peer, stopped)
    return [store.get_by_row_id(task.row_id) for task in stopped]


def reserve_daily_portion(peer: LocalPeer, task: Task) -> bool:
    """Reserve a portion of the daily budget for a task that a worker has just claimed.

    Returns:
        False if the task must not run now. It has then been postponed until
        there is money, or ended because it is no longer needed or has cost too much.
    """
    if not uses_agent(peer, task.method):
        return True
    with peer.home.transaction():
        if task.origin.proposal_id and not votes.admit_vote_task(peer, task):
            return False
        unfunded = task._replace(state="open")
        if budget := limits.find_exhausted_budget(peer, unfunded):
            if budget.refills:
                until_ms = peer.clock.wall_ms() + budget.retry_ms
                transitions.release_task(
                    peer, task, budget.exhausted_reason, until_ms, reason_code=budget.reason_code
                )
            else:
                transitions.fail_attempt(peer, task, budget.exhausted_reason, is_permanent=True)
            return False
        _, portion = limits.compute_portion(peer, unfunded)
        set_local_portion(peer, task, (0, portion))
    return True
