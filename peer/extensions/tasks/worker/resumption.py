"""Resume the attempt of a dead worker at a shared task, instead of having it assigned again.

The task stays `running` under the same lease, and the next free worker continues in its directory.
Requeueing it could move it to a machine that has neither its files nor its agent's session.
"""

from __future__ import annotations

from peer.extensions.tasks.lifecycle.incidents import record_incident
from peer.extensions.tasks.policy.blockers import find_work_blocker
from peer.extensions.tasks.state_keys import RESUMED_LEASES
from peer.extensions.tasks.storage.rows import AWAITING_SLOT, Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.home.local_peer import LocalPeer

MAX_RESUMPTIONS = 3  # For each attempt, because the task itself may be killing its worker.
_MAX_REMEMBERED = 200


def resume_attempt(peer: LocalPeer, task: Task) -> bool:
    """Offer an orphaned attempt to the local workers, or return False if it must be requeued."""
    is_shared = task.is_replica or task.is_foreign or task.options.is_remote
    if not (is_shared or task.origin.is_handoff) or find_work_blocker(peer):
        return False
    if task.slot == AWAITING_SLOT:
        return True
    home = peer.home
    with home.transaction():
        current = home[TaskStore].get_by_row_id(task.row_id)
        is_current = current.state == "running" and current.continues(task)
        resumed = (home.state.get(RESUMED_LEASES) or "").split()[-_MAX_REMEMBERED:]
        if not is_current or resumed.count(task.lease_id) >= MAX_RESUMPTIONS:
            return False
        home.state.put(RESUMED_LEASES, " ".join([*resumed, task.lease_id]))
        home[TaskStore].update(task.row_id, slot=AWAITING_SLOT)
        record_incident(peer, current, "restart", "restarted and resumed its work")
    return True
