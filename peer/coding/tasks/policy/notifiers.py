"""Decide which machines may notify a task's submitter, and pass on the replies.

A task's *notifiers* are the submitter's other machines. The submission names them, and the roster
must still list them as that user's. A squad's machine without an owner is no notifier: it gets no
targets and passes on no replies, but it tells its own targets about the tasks of a steward.
"""

from __future__ import annotations

from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.wire.task_messages import MAX_NOTIFIERS, TaskRecord
from peer.home.local_peer import LocalPeer
from peer.trust.governance.squads import list_common_squads
from peer.trust.members import is_own_machine, is_steward, is_unowned
from peer.trust.policy import list_own_machines


def choose_notifiers(peer: LocalPeer, coordinator: str) -> tuple[str, ...]:
    """Return the addresses of the notifiers for a task that is submitted to a coordinator."""
    addresses = map(peer.full_address, list_own_machines(peer))
    return tuple(sorted(addresses, key=lambda address: address != coordinator)[:MAX_NOTIFIERS])


def is_notifier(peer: LocalPeer, task: Task | TaskRecord) -> bool:
    """Return whether the local peer is a notifier for another peer's task."""
    return peer.address in task.origin.notifiers and is_own_machine(peer, task.submitter)


def may_notify(peer: LocalPeer, task: Task | TaskRecord) -> bool:
    """Return whether the local peer tells its targets about a task."""
    if not task.submitter:
        return True
    if task.origin.review_of:
        return False
    return is_notifier(peer, task) or (
        is_unowned(peer, peer.address)
        and is_steward(peer, task.submitter)
        and bool(list_common_squads(peer, [task.submitter]))
    )
