"""Describe the local peer's ability to run tasks."""

from __future__ import annotations

from peer.coding.tasks.lifecycle import faults
from peer.coding.tasks.lifecycle.methods import list_methods, uses_agent
from peer.coding.tasks.state_keys import WORK_REVISION
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.heartbeat import Capacity
from peer.coding.tasks.wire.tasks import BUILTIN_METHODS, SHELL, WORK_VERSION
from peer.engines.selection.ranking import list_offered_engines
from peer.engines.settings import WORK
from peer.engines.state_keys import SANDBOX_PROBE
from peer.home.local_peer import LocalPeer
from peer.home.processes.departure import is_departing
from peer.home.validation import validate_topics
from peer.trust.governance.squads import is_pool_worker
from soma_protocol import limits


def get_local_capacity(peer: LocalPeer, *, is_own_task: bool = False) -> Capacity:
    """Return what the local peer tells others about its ability to run tasks.

    That is the number of free workers, its methods, labels and engines, and its leases (the tasks
    that other peers have assigned to it).

    Args:
        peer: The local peer.
        is_own_task: Whether to count the engines that run only the user's own tasks.
    """
    tasks = peer.home[TaskStore]
    work = peer.settings[WORK]
    engines = list_offered_engines(peer, is_own_task=is_own_task)
    methods = [
        method
        for method in list_methods(peer)
        if method not in BUILTIN_METHODS
        and (method != SHELL or (work.shell == "yes" and not is_pool_worker(peer.name)))
        and (engines or not uses_agent(peer, method))
    ]
    lease_ids = [task.lease_id for task in tasks.list_foreign(peer.address) if task.is_replica]
    slots = 0 if is_departing(peer.folder) else work.slots
    fault = faults.get_fault(peer)
    return Capacity(
        fault=fault or None,
        has_sandbox=bool(peer.home.state.get(SANDBOX_PROBE)) or None,
        free_slots=0 if fault else max(slots - tasks.count_local_active(), 0),
        methods=tuple(methods[: limits.held_tasks_max]),
        labels=validate_topics(work.labels.split()),
        leases=tuple(lease_ids[: limits.held_tasks_max]),
        version=WORK_VERSION,
        revision=peer.home.state.get(WORK_REVISION) or None,
        engines=tuple(engines[: limits.engines_max]) or None,
    )
