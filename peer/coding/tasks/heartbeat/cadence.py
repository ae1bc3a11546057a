"""Decide how often a daemon ticks and writes heartbeats while it shares tasks with other peers.

Leases are multiples of the interval that a heartbeat promises, so a short promise lets the other
peers replace a dead machine soon. Only a daemon can keep such a promise. On a git remote each
heartbeat is a push, so only coordinators make it there.
"""

from __future__ import annotations

from peer.coding.tasks.storage.statistics import list_task_roles
from peer.home.effective_documents import load_lease_list
from peer.home.local_peer import LocalPeer
from peer.trust.governance.admissions import list_coordinated_pools
from soma_registry.batch import get_batching

BUSY_HEARTBEAT_INTERVAL_MS = 60_000
BUSY_TICK_INTERVAL_MS = 20_000  # Silence creates no file, so only a tick can notice it.


def is_ticking_often(peer: LocalPeer) -> bool:
    """Return whether this process ticks at least every `BUSY_TICK_INTERVAL_MS`."""
    return peer.is_resident and bool(
        list_task_roles(peer.home.db)
        or peer.home.problems.list_open("machine_fault")  # Only a tick notices the repair.
        or _has_leases_to_renew(peer)
    )


def _has_leases_to_renew(peer: LocalPeer) -> bool:
    lists = (load_lease_list(peer.home, pool) for pool in list_coordinated_pools(peer))
    return any(lease_list and lease_list.leases for lease_list in lists)


def shorten_promised_interval(peer: LocalPeer) -> None:
    """Promise frequent heartbeats if other peers depend on this daemon for their tasks."""
    roles = list_task_roles(peer.home.db)
    is_rate_limited = get_batching(peer.share).is_rate_limited
    if "coordinator" in roles or (roles & {"worker", "standby"} and not is_rate_limited):
        peer.next_tick_ms = min(peer.next_tick_ms, BUSY_HEARTBEAT_INTERVAL_MS)
