"""Make a coordinator's daemon tick until a new pool worker has announced its slots."""

from __future__ import annotations

from peer.coding.tasks.heartbeat.cadence import BUSY_TICK_INTERVAL_MS
from peer.home.effective_documents import load_lease_list
from peer.home.local_peer import LocalPeer
from peer.service.hooks import Pace, ServiceHooks
from peer.trust.governance.admissions import list_coordinated_pools

NEW_WORKER_RETRY_MS = 2_000


class PoolServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    def get_pace(self, peer: LocalPeer) -> Pace:
        return Pace("tasks", NEW_WORKER_RETRY_MS) if _awaits_first_heartbeat(peer) else Pace()


def _awaits_first_heartbeat(peer: LocalPeer) -> bool:
    """Return whether a worker that this peer has just admitted has yet to announce its slots.

    Heartbeats wake no daemon, and the worker may exit if it gets no task soon.
    """
    lists = (load_lease_list(peer.home, pool) for pool in list_coordinated_pools(peer))
    return any(
        0 <= peer.clock.wall_ms() - lease.since < BUSY_TICK_INTERVAL_MS
        and lease.name not in peer.home.neighbours.all()
        for lease_list in filter(None, lists)
        for lease in lease_list.leases
    )
