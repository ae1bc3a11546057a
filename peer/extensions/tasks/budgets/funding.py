"""Tell whether another peer's work on a task is covered by an allowance."""

from __future__ import annotations

from peer.extensions.tasks.budgets.limits import may_spend
from peer.extensions.tasks.storage.allowances import AllowanceStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.wire.task_messages import Allowance
from peer.kernel.base.local_peer import LocalPeer


def get_terms(peer: LocalPeer, coordinator: str) -> Allowance | None:
    """Return the latest allowance that the local peer has granted to a coordinator, if any."""
    stored = peer.home[AllowanceStore].find("", coordinator)
    return stored.terms if stored else None


def lacks_allowance(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task must wait because the charter had nothing left for its coordinator."""
    terms = get_terms(peer, task.allowance_holder)
    return terms is not None and 0 in terms.limits and may_spend(task)
