"""Track the leases of other peers' attempts, and requeue the tasks whose lease has expired.

A worker renews its lease by listing the attempt in its heartbeats. Leases are measured by the local
monotonic clock, and expire only right after heartbeats were read, so the local machine may sleep.
"""

from __future__ import annotations

from collections.abc import Mapping

from peer.core.clock import read_clock
from peer.core.local_peer import LocalPeer
from peer.storage import state_keys
from peer.storage.neighbours import Neighbour
from peer.storage.tasks.rows import Task
from peer.tasks.lifecycle import transitions
from soma_protocol import DAY_MS, canonical
from soma_protocol.peer_documents import Capacity

MIN_LEASE_MS = 30 * 60_000
HEARTBEATS_PER_LEASE = 3
_CROSS_CLUSTER_LEASE_MS = 7 * DAY_MS


def lease_duration_ms(peer: LocalPeer, neighbour: Neighbour | None, name: str = "") -> int:
    """Return how long a task stays assigned to a peer that sends no heartbeat for it.

    This period, the lease, covers several heartbeat intervals of the slower of the two peers.

    Args:
        peer: The local peer.
        neighbour: The worker's last heartbeat, if one was received.
        name: The worker's short name. A peer in another cluster gets a fixed, long lease because
            its heartbeats are not forwarded.
    """
    if "@" in name:
        return _CROSS_CLUSTER_LEASE_MS
    # The announced interval is capped because the worker could lie.
    interval_ms = max(
        peer.next_tick_ms, min(neighbour.next_tick_ms, _CROSS_CLUSTER_LEASE_MS) if neighbour else 0
    )
    return max(MIN_LEASE_MS, HEARTBEATS_PER_LEASE * interval_ms)


def get_advertised_capacity(neighbour: Neighbour | None) -> Capacity:
    """Return the task capacity in a peer's last heartbeat."""
    return (
        Capacity(**canonical.decode(neighbour.work.encode()))
        if neighbour and neighbour.work
        else Capacity(free_slots=0)
    )


def find_epoch(peer: LocalPeer, address: str) -> str | None:
    """Return the epoch of another peer's tasks, from its heartbeat or its receipts, or None."""
    neighbour = peer.home.neighbours.all().get(peer.short_name(address))
    if neighbour is not None:
        return get_advertised_capacity(neighbour).epoch or neighbour.epoch
    return next(iter(peer.home.receipts.list_epochs(address)), None)


def is_lost_epoch(peer: LocalPeer, epoch: str | None) -> bool:
    """Return whether this peer may have forgotten tasks that were sent to one of its epochs."""
    return epoch not in (None, peer.home.state.epoch, peer.home.state.task_epoch)


def is_stale_coordinator(peer: LocalPeer) -> bool:
    """Return whether this peer has a new epoch, and no tick has given up other peers' tasks yet."""
    is_new_epoch = is_lost_epoch(peer, peer.home.state.get(state_keys.TASK_EPOCH))
    return is_new_epoch and bool(peer.home.tasks.list_coordinated_for_others())


def get_assigned_epoch(peer: LocalPeer, task: Task) -> str | None:
    """Return the epoch that a running task's worker had when it was assigned the attempt."""
    runs = peer.home.tasks.list_runs(task)
    return runs[-1].session_id if runs else None


def list_assigned_tasks(peer: LocalPeer) -> list[Task]:
    """Return the tasks that this peer coordinates and that are running on other peers."""
    return [
        task
        for task in peer.home.tasks.list_dispatched()
        if task.is_coordinated_here and task.assignee != peer.address
    ]


def expire_leases(peer: LocalPeer) -> list[str]:
    """Requeue the tasks whose lease has expired, and return one report line for each."""
    store = peer.home.tasks
    tasks = list_assigned_tasks(peer)
    neighbours = peer.home.neighbours.all()
    renewals = {}
    for task in tasks:
        neighbour = neighbours.get(peer.short_name(task.assignee or ""))
        is_held = task.lease_id in get_advertised_capacity(neighbour).leases
        renewals[task.lease_id] = (neighbour, is_held)
    ages = update_ages(peer, state_keys.WORKER_LEASE_AGES, renewals) if tasks else {}
    reports = []
    for task in tasks:
        name = peer.short_name(task.assignee or "")
        age_ms = ages[task.lease_id]
        if age_ms <= lease_duration_ms(peer, neighbours.get(name), name):
            continue
        reason = f"{name} did not renew its lease for {age_ms // 60_000} minutes"
        with peer.home.transaction():
            if store.get_by_row_id(task.row_id).state != "running":
                continue
            store.set_outcome(task, "lease_expired")
            if transitions.interrupt_attempt(peer, task, reason):
                store.end_run(store.list_runs(task)[-1].row_id, reason, peer.clock.wall_ms())
                store.mark_lease_expired(task)
                reports.append(f"task {task.id[:8]} will be reassigned: {reason}")
    return reports


def update_ages(
    peer: LocalPeer, key: state_keys.BytesKey, renewals: Mapping[str, tuple[Neighbour | None, bool]]
) -> dict[str, int]:
    """Return the milliseconds since a new heartbeat last renewed each of some leases.

    The wall clock is not used, and at most one tick interval counts between two calls: the local
    machine may have been asleep or off, or the shared folder unavailable.

    Args:
        peer: The local peer.
        key: The key under which the ages are stored. Leases that are not given are forgotten.
        renewals: By lease ID, the holder's last heartbeat and whether that renews the lease.
    """
    state = peer.home.state
    now = read_clock(peer.clock)
    stored = canonical.decode(state.get(key) or b'{"ages":{},"monotonic_ms":0}')
    # The monotonic clock restarts at boot, so the difference can be negative.
    elapsed_ms = min(abs(now.monotonic_ms - stored["monotonic_ms"]), peer.next_tick_ms)
    ages = dict[str, tuple[int, str]]()
    for lease_id, (neighbour, is_held) in renewals.items():
        heartbeat = f"{neighbour.epoch}:{neighbour.seq}" if neighbour else ""
        age_ms, last_heartbeat = stored["ages"].get(lease_id, (-elapsed_ms, ""))
        is_renewed = is_held and heartbeat != last_heartbeat
        ages[lease_id] = (0 if is_renewed else age_ms + elapsed_ms, heartbeat)
    with peer.home.transaction(durable=False):
        state.put(key, canonical.encode({"monotonic_ms": now.monotonic_ms, "ages": ages}))
    return {lease_id: age_ms for lease_id, (age_ms, _) in ages.items()}
