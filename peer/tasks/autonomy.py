"""Turn autonomy on and off."""

from __future__ import annotations

import os

from peer.core.autonomy import BUDGET_KEY, ENABLED_KEY, REPOSITORY_KEY
from peer.core.context import Context
from peer.tasks.budgets import MAX_BUDGET_DOLLARS, to_micro_usd
from peer.tasks.environment import is_called_by_agent
from peer.tasks.user_environment import record_user_path
from soma_protocol.errors import HumanNeededError, UsageError


def enable_autonomy(
    peer: Context, budget: float | None = None, repository: str | None = None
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
    if is_called_by_agent() or peer.caller.session_id is not None:
        raise HumanNeededError(
            "only the user can turn autonomy on or change its budget; ask the user to do it"
        )
    values: dict[str, str | int] = {ENABLED_KEY: 1}
    if budget is not None:
        if not 0 < budget <= MAX_BUDGET_DOLLARS:
            raise UsageError(
                f"invalid budget {budget:g}; give dollars a day, above 0 and at most "
                f"{MAX_BUDGET_DOLLARS:,}"
            )
        values[BUDGET_KEY] = to_micro_usd(budget)
    if repository is not None:
        values[REPOSITORY_KEY] = repository and os.path.abspath(repository)
    record_user_path(peer)
    with peer.home.transaction():
        peer.home.state.put_all(values)
