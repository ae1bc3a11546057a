"""Track the leases of other peers' attempts; `lease_expiry` acts on those that have expired.

A worker renews its lease by listing the attempt in its heartbeats. Leases are measured by the local
monotonic clock, and expire only right after heartbeats were read, so the local machine may sleep.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache

from peer.coding.tasks.lifecycle.faults import describe_reported_fault
from peer.coding.tasks.state_keys import CAPACITY, PRESUMED_SILENT_AT, TASK_EPOCH
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.heartbeat import Capacity
from peer.coding.tasks.wire.succession import Rank
from peer.home.clock import read_clock
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.neighbours import Neighbour
from peer.trust.members import has_left
from soma_protocol import DAY_MS, canonical

MIN_LEASE_MS = 3 * 60_000
# A worker that is cut off continues for this long, because its result can still count.
MIN_OFFLINE_WORK_MS = 30 * 60_000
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


def coordinator_lease_ms(peer: LocalPeer, address: str) -> int:
    """Return how long a coordinator may be silent: three of the intervals that it has promised."""
    name = peer.short_name(address)
    neighbour = peer.home.neighbours.all().get(name)
    if neighbour is None:
        return lease_duration_ms(peer, None, name)
    interval_ms = min(neighbour.next_tick_ms, _CROSS_CLUSTER_LEASE_MS)
    return max(MIN_LEASE_MS, HEARTBEATS_PER_LEASE * interval_ms)


def describe_loss(peer: LocalPeer, rank: Rank) -> str:
    """Return why a peer is known to be unable to coordinate, to follow its name, or else ""."""
    if has_left(peer, rank.address):
        return "has left"
    neighbour = peer.home.neighbours.all().get(peer.short_name(rank.address))
    capacity = get_advertised_capacity(neighbour)
    if neighbour is not None and rank.epoch not in (None, neighbour.epoch):
        return "was restored or reset"
    return describe_reported_fault(capacity.fault) if capacity.fault else ""


def is_available(peer: LocalPeer, rank: Rank) -> bool:
    """Return whether another peer could coordinate, as far as is known."""
    neighbour = peer.home.neighbours.all().get(peer.short_name(rank.address))
    is_down = neighbour is not None and neighbour.state in ("dead", "halted")
    return not (is_down or describe_loss(peer, rank) or is_presumed_silent(peer, rank.address))


def get_own_fault(peer: LocalPeer) -> str | None:
    """Return the fault that the local peer advertises, if any."""
    fault: str | None = canonical.decode(peer.home.state.get(CAPACITY) or b"{}").get("fault")
    return fault


def presume_silent(peer: LocalPeer, address: str) -> None:
    """Give a peer no new work until it writes another heartbeat. Call inside a transaction."""
    if peer.short_name(address) in peer.home.neighbours.all():
        peer.home.state.put(PRESUMED_SILENT_AT[address], peer.clock.wall_ms())


def is_presumed_silent(peer: LocalPeer, name: str) -> bool:
    """Return whether a peer, by name or address, has been silent since `presume_silent`."""
    since_ms = peer.home.state.get(PRESUMED_SILENT_AT[peer.full_address(name)])
    neighbour = peer.home.neighbours.all().get(peer.short_name(name))
    if neighbour is None or not 0 < since_ms <= peer.clock.wall_ms():
        return False
    # An old heartbeat can arrive late, but the other peer's clock may also be wrong.
    is_recent = neighbour.at > since_ms or neighbour.seen_wall_ms > since_ms + MIN_LEASE_MS
    return not (is_recent and neighbour.seen_wall_ms > since_ms)


def get_advertised_capacity(neighbour: Neighbour | None) -> Capacity:
    """Return the task capacity in a peer's last readable heartbeat."""
    return _decode_capacity(neighbour.work if neighbour else None)


@lru_cache(maxsize=256)
def _decode_capacity(encoded: str | None) -> Capacity:
    return Capacity(**canonical.decode(encoded.encode())) if encoded else Capacity(free_slots=0)


def is_lost_epoch(peer: LocalPeer, epoch: str | None) -> bool:
    """Return whether this peer may have forgotten tasks that were sent to one of its epochs."""
    return epoch not in (None, peer.home.state.epoch)


def is_stale_coordinator(peer: LocalPeer) -> bool:
    """Return whether this peer has a new epoch, and no tick has given up other peers' tasks yet."""
    is_new_epoch = is_lost_epoch(peer, peer.home.state.get(TASK_EPOCH))
    return is_new_epoch and bool(peer.home[TaskStore].list_coordinated_for_others())


def get_assigned_epoch(peer: LocalPeer, task: Task) -> str | None:
    """Return the epoch that a running task's worker had when it was assigned the attempt."""
    runs = peer.home[TaskStore].list_runs(task)
    return runs[-1].session_id if runs else None


def list_assigned_tasks(peer: LocalPeer) -> list[Task]:
    """Return the tasks that this peer coordinates and that are running on other peers."""
    return [task for task in peer.home[TaskStore].list_dispatched() if task.is_coordinated_here]


def update_ages(
    peer: LocalPeer,
    key: state_keys.BytesKey,
    renewals: Mapping[str, tuple[Neighbour | None, bool]],
    max_steps_ms: Mapping[str, int] | None = None,
) -> dict[str, int]:
    """Return the milliseconds since a new heartbeat last renewed each of some leases.

    The wall clock is not used, and at most one tick interval counts between two calls: the local
    machine may have been asleep or off, or the shared folder unavailable.

    Args:
        peer: The local peer.
        key: The key under which the ages are stored. Leases that are not given are forgotten.
        renewals: By lease ID, the holder's last heartbeat and whether that renews the lease.
        max_steps_ms: By lease ID, a lower limit than the tick interval.
    """
    state = peer.home.state
    now = read_clock(peer.clock)
    stored = canonical.decode(state.get(key) or b'{"ages":{},"monotonic_ms":0}')
    # The monotonic clock restarts at boot, so the difference can be negative.
    elapsed_ms = min(abs(now.monotonic_ms - stored["monotonic_ms"]), peer.next_tick_ms)
    ages = dict[str, tuple[int, str]]()
    for lease_id, (neighbour, is_held) in renewals.items():
        heartbeat = f"{neighbour.epoch}:{neighbour.seq}" if neighbour else ""
        step_ms = min(elapsed_ms, (max_steps_ms or {}).get(lease_id, elapsed_ms))
        age_ms, last_heartbeat = stored["ages"].get(lease_id, (-step_ms, ""))
        is_renewed = is_held and heartbeat != last_heartbeat
        ages[lease_id] = (0 if is_renewed else age_ms + step_ms, heartbeat)
    with peer.home.transaction(durable=False):
        state.put(key, canonical.encode({"monotonic_ms": now.monotonic_ms, "ages": ages}))
    return {lease_id: age_ms for lease_id, (age_ms, _) in ages.items()}
