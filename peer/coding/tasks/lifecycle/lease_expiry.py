"""Requeue the tasks of workers that have stopped renewing their leases."""

from __future__ import annotations

from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.lifecycle.incidents import record_incident
from peer.coding.tasks.lifecycle.leases import (
    HEARTBEATS_PER_LEASE,
    MIN_OFFLINE_WORK_MS,
    coordinator_lease_ms,
    get_advertised_capacity,
    lease_duration_ms,
    list_assigned_tasks,
    presume_silent,
    update_ages,
)
from peer.coding.tasks.state_keys import WORKER_LEASE_AGES
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.tasks import SHELL
from peer.home.local_peer import LocalPeer
from peer.trust.governance.squads import list_squads_of
from peer.trust.members import has_left


def expire_leases(peer: LocalPeer) -> list[str]:
    """Requeue the tasks whose lease has expired, and return one report line for each."""
    store = peer.home[TaskStore]
    tasks = list_assigned_tasks(peer)
    neighbours = peer.home.neighbours.all()
    renewals = {}
    for task in tasks:
        neighbour = neighbours.get(peer.short_name(task.assignee or ""))
        is_held = task.lease_id in get_advertised_capacity(neighbour).leases
        # A live worker cannot list its leases while the cluster key is being replaced (HB-10).
        is_held |= neighbour is not None and neighbour.is_work_unknown
        renewals[task.lease_id] = (neighbour, is_held)
    durations_ms = {task.lease_id: _compute_lease_ms(peer, task) for task in tasks}
    # A machine that ticks rarely or wakes up has to see the silence several times.
    steps_ms = {name: duration // HEARTBEATS_PER_LEASE for name, duration in durations_ms.items()}
    ages = update_ages(peer, WORKER_LEASE_AGES, renewals, steps_ms) if tasks else {}
    reports = []
    for task in tasks:
        name = peer.short_name(task.assignee or "")
        age_ms = ages[task.lease_id]
        lease_ms = durations_ms[task.lease_id]
        reason = f"{name} did not renew its lease for {age_ms // 60_000} minutes"
        squad = "" if task.options.on else task.options.squad
        if has_left(peer, task.assignee or ""):
            reason = f"{name} has left"
        elif squad and squad not in list_squads_of(peer, task.assignee or ""):
            reason = f"{name} is no longer in squad {squad}"
        elif age_ms <= lease_ms:
            continue
        with peer.home.transaction():
            if store.get_by_row_id(task.row_id).state != "running":
                continue
            store.set_outcome(task, "lease_expired")
            presume_silent(peer, task.assignee or "")
            record_incident(peer, task, "silence", "stopped reporting, and lost its lease", name)
            if transitions.interrupt_attempt(peer, task, reason):
                store.end_run(store.list_runs(task)[-1].row_id, reason, peer.clock.wall_ms())
                reports.append(f"task {task.id[:8]} will be reassigned: {reason}")
    return reports


def _compute_lease_ms(peer: LocalPeer, task: Task) -> int:
    """Return how long a task's worker may be silent, which is usually as long as a coordinator."""
    name = peer.short_name(task.assignee or "")
    if task.options.on or task.method == SHELL:  # No other peer could, or should, start sooner.
        return max(
            lease_duration_ms(peer, peer.home.neighbours.all().get(name), name), MIN_OFFLINE_WORK_MS
        )
    return coordinator_lease_ms(peer, task.assignee or "")
