"""Replace a coordinator that is silent or cannot work, along the succession of its tasks.

Standbys and submitters watch the owner of the latest term. Each waits one lease for that owner, and
one more for each available standby before it; the submitter comes last. The highest term wins, and
nothing fails back. Two coordinators in a partition can repeat work and spending, but each has its
own branch, and only the submitter changes the user's branch.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from peer.coding.tasks.lifecycle import leases
from peer.coding.tasks.lifecycle.merge_state import has_unmerged_commits
from peer.coding.tasks.lifecycle.states import ACTIVE_STATES, is_unaccepted
from peer.coding.tasks.replication import promotion, takeover
from peer.coding.tasks.state_keys import COORDINATOR_LEASE_AGES
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.standby import StandbyEntry, StandbyStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.succession import Rank
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import list_squads_of
from peer.trust.members import has_left
from soma_protocol.errors import ShareError
from soma_registry import peer_folder
from soma_registry.batch import get_batching

_Line = tuple[Rank, ...]  # A coordinator, followed by the standbys in their order.


def supervise_coordinators(peer: LocalPeer) -> list[str]:
    """Take over the tasks for which it is the local peer's turn, and return lines for the report.

    Call this in a tick, after the heartbeats and messages have been read.
    """
    reports = takeover.resubmit_lost_tasks(peer)
    own: dict[_Line, list[Task]] = {}
    for task in peer.home[TaskStore].list_changing_replicas():
        is_own_squad_task = task.is_own and task.options.squad
        if is_own_squad_task and _needs_coordinator(task) and not is_unaccepted(task):
            own.setdefault(_get_own_line(task), []).append(task)
    entries: dict[_Line, list[StandbyEntry]] = {}
    for entry in peer.home[StandbyStore].list_active():
        line = entry.succession.list_ranks(entry.term)
        entries.setdefault(line, []).append(entry)
    ages = _measure_silence(peer, [line[0] for line in (*own, *entries)])
    has_taken_over = bool(entries) and any(
        task.has_failed_over for task in peer.home[TaskStore].list_coordinated_for_others()
    )
    for line, group in entries.items():
        is_due = _is_local_turn(peer, line, ages) and _can_write(peer)
        due = [
            each
            for each in group
            if is_due or (has_taken_over and promotion.is_left_behind(peer, each))
        ]
        if due and not leases.get_own_fault(peer):
            reports += promotion.take_over(peer, due, _describe_failure(peer, line[0]))
    for line, tasks in own.items():
        is_due = _is_local_turn(peer, line, ages)
        if is_due or any(
            _is_separated(peer, task) or _has_left_squad(peer, task) for task in tasks
        ):
            reason = _describe_failure(peer, line[0])
            reports += takeover.recall_tasks(peer, tasks[0].coordinator, reason)
    return reports


def _has_left_squad(peer: LocalPeer, task: Task) -> bool:
    """Return whether a standby has taken a task over, and is now a member outside its squad."""
    owner = _get_own_line(task)[0]
    return (
        task.succession is not None
        and owner != task.succession.ranks[0]
        and task.options.squad not in list_squads_of(peer, owner.address)
        and not has_left(peer, owner.address)  # The next standby replaces such a peer.
    )


def _is_separated(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task waits for a predecessor that has failed over without it."""
    if task.state != "waiting" or task.origin.announced_term > task.term:
        return False
    return any(
        other.state != "done"
        or (
            other.has_failed_over
            and (other.since_ms >= task.since_ms or has_unmerged_commits(other))
        )
        for other in peer.home[TaskStore].list_dependencies(task)
        if other.coordinator != task.coordinator
    )


def _needs_coordinator(task: Task) -> bool:
    actions = {command.action for command in task.pending_commands}
    return task.state in ACTIVE_STATES or bool(actions - {"merged"})


def _get_own_line(task: Task) -> _Line:
    if task.succession is None:
        return (Rank(task.coordinator),)
    return task.succession.list_ranks(max(task.term, task.origin.announced_term))


def _measure_silence(peer: LocalPeer, coordinators: Sequence[Rank]) -> dict[Rank, int]:
    """Return the milliseconds for which each coordinator was seen not to work."""
    key = COORDINATOR_LEASE_AGES
    if not coordinators:
        _forget_silence(peer)
        return {}
    neighbours = peer.home.neighbours.all()
    names = {rank: f"{rank.address} {rank.epoch}" for rank in coordinators}
    renewals = {}
    max_steps_ms = {}
    for rank, name in names.items():
        neighbour = neighbours.get(peer.short_name(rank.address))
        is_halted = get_authorization(peer).get_halts_for(rank.address)
        is_working = neighbour is not None and not is_halted
        renewals[name] = (neighbour, is_working and not leases.describe_loss(peer, rank))
        # A machine that wakes up has to see the silence several times before it acts.
        lease_ms = leases.coordinator_lease_ms(peer, rank.address)
        max_steps_ms[name] = lease_ms // leases.HEARTBEATS_PER_LEASE
    ages = leases.update_ages(peer, key, renewals, max_steps_ms)
    return {rank: ages[name] for rank, name in names.items()}


def _forget_silence(peer: LocalPeer) -> None:
    if peer.home.state.get(COORDINATOR_LEASE_AGES):
        with peer.home.transaction(durable=False):
            peer.home.state.delete(COORDINATOR_LEASE_AGES)


def _is_local_turn(peer: LocalPeer, line: _Line, ages: Mapping[Rank, int]) -> bool:
    coordinator = line[0]
    addresses = [rank.address for rank in line]
    if peer.address in addresses:
        earlier = line[1 : addresses.index(peer.address)]
        is_certain = bool(leases.describe_loss(peer, coordinator))
    else:  # The submitter may sleep at any time, so it gives a fault time to pass.
        earlier = line[1:]
        is_certain = has_left(peer, coordinator.address)
    turns = sum(leases.is_available(peer, rank) for rank in earlier) + (not is_certain)
    return ages[coordinator] >= turns * leases.coordinator_lease_ms(peer, coordinator.address)


def _can_write(peer: LocalPeer) -> bool:
    """Return whether the local peer could announce a term. A git remote may only be readable."""
    if not get_batching(peer.share).is_rate_limited:
        return True
    try:
        return peer_folder.probe_write(peer.share, peer.name, b"failover")
    except ShareError:
        _forget_silence(peer)
        return False


def _describe_failure(peer: LocalPeer, coordinator: Rank) -> str:
    cause = leases.describe_loss(peer, coordinator) or "stopped coordinating"
    return f"{peer.short_name(coordinator.address)} {cause}"
