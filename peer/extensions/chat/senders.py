"""Decide whether a submitter leaves a notification to the coordinator of its task.

The current coordinator notifies. The submitter does so too if the coordinator may not notify about
the task, is absent, or has not announced that it serves the target. No machine knows what another
has sent, so a notification can repeat when its sender changes.
"""

from __future__ import annotations

from collections.abc import Mapping

from peer.extensions.chat.content import Notification
from peer.extensions.chat.wire import NotifierState
from peer.extensions.tasks.lifecycle.states import is_unaccepted
from peer.extensions.tasks.progress import machines
from peer.extensions.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer
from peer.trust.members import is_steward, is_unowned


def is_left_to_coordinator(
    peer: LocalPeer, states: Mapping[str, NotifierState], notification: Notification, target: str
) -> bool:
    """Return whether other machines send a notification to the target with a fingerprint."""
    serving = {address for address, state in states.items() if target in state.targets}
    return bool(notification.tasks) and all(
        task.coordinator in serving and _can_coordinator_notify(peer, task)
        for task in notification.tasks
    )


def _can_coordinator_notify(peer: LocalPeer, task: Task) -> bool:
    if task.is_coordinated_here or is_unaccepted(task):
        return False
    absence = machines.find_absence(peer, peer.short_name(task.coordinator))
    if absence and absence.state == "stalled" and absence.code not in ("halted", "not_worker"):
        return False
    return task.coordinator in task.origin.notifiers or (
        is_steward(peer, peer.address) and is_unowned(peer, task.coordinator)
    )
