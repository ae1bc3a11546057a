"""Hand a peer's attempts to the other peers before it shuts down, leaves or is uninstalled.

The workers stop their agents and send the saved work, and a last tick sends the records. The peer
keeps its terms: to its standbys a shutdown is ordinary silence, so a reboot causes no failover.
"""

from __future__ import annotations

from peer.coding.tasks.dispatch.assign import dispatch_pending
from peer.coding.tasks.lifecycle.transitions import release_task
from peer.coding.tasks.storage.slots import list_worker_slots
from peer.coding.tasks.storage.statistics import list_task_roles
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.worker_files import slot_lock_name
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.processes.departure import DEPARTURE_REASON, announce_departure
from peer.service.scheduling.service import wait_until
from peer.service.tick.phases import run_tick

_SAVE_TIMEOUT_MS = 20_000
_TICK_LOCK_TIMEOUT_MS = 5_000


def hand_back_work(peer: LocalPeer, save_timeout_ms: int = _SAVE_TIMEOUT_MS) -> None:
    """Release the peer's attempts at shared tasks, and send their latest records.

    Args:
        peer: The local peer.
        save_timeout_ms: The time that running attempts get to save their work.

    Raises:
        SomaError: The home or the shared folder cannot be used. The leases then expire.
    """
    if peer.folder is None or not list_task_roles(peer.home.db) & {"coordinator", "worker"}:
        return
    with announce_departure(peer.folder):
        wait_for_attempts(peer, save_timeout_ms)
        _release_attempts(peer)
        dispatch_pending(peer)  # A tick does not pack commits.
        _run_last_tick(peer)
        if _release_attempts(peer):  # The tick has received an assignment.
            _run_last_tick(peer)


def wait_for_attempts(peer: LocalPeer, timeout_ms: int) -> None:
    """Wait until no worker process holds a slot, or until the timeout."""
    slot_locks = [slot_lock_name(slot) for slot in list_worker_slots(peer)]
    wait_until(lambda: not any(lock.is_held(peer.folder, name) for name in slot_locks), timeout_ms)


def _release_attempts(peer: LocalPeer) -> int:
    """Decline the assigned attempts that no worker has returned, and count them."""
    return sum(
        release_task(peer, task, f"{peer.name} {DEPARTURE_REASON}")
        for task in peer.home[TaskStore].list_foreign(peer.address)
        if task.is_replica and task.runs_here
    )


def _run_last_tick(peer: LocalPeer) -> None:
    wait_until(lambda: run_tick(peer, tick_linked=None).state != "busy", _TICK_LOCK_TIMEOUT_MS)
