"""Decide whether a machine can do its part in a task, from its last heartbeat."""

from __future__ import annotations

from collections.abc import Sequence

from peer.bus.delivery.heartbeat_age import (
    estimate_silence_ms,
    measure_heartbeat_age_ms,
    measure_ms_since_check,
)
from peer.coding.tasks.labels import accepts_labels
from peer.coding.tasks.lifecycle import faults, leases
from peer.coding.tasks.lifecycle.leases import get_advertised_capacity
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.policy.workers import accepts_tasks, list_possible_workers, may_use_pool
from peer.coding.tasks.progress.model import Progress, ProgressState
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.wire.tasks import BUILTIN_METHODS
from peer.home.clock import read_clock
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.neighbours import Neighbour
from peer.home.storage.paths import is_url
from peer.home.text import format_duration, one_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_pool_worker, list_squad_pools
from peer.trust.members import has_left
from soma_protocol.failure_detector import classify_liveness
from soma_protocol.records import replace


def find_absence(peer: LocalPeer, name: str, submitter: str = "") -> Progress | None:
    """Return why a machine is not known to work on tasks, or None if it is.

    Args:
        peer: The local peer.
        name: The short name of any peer.
        submitter: The address of the peer whose tasks it must take, or "" for the local peer.
    """
    if "@" in name:
        reason = f"{name} is in another cluster, whose heartbeats do not arrive here"
        return Progress("unknown", "other_cluster", name, reason, "see `peer network show`")
    address = peer.full_address(name)
    if get_authorization(peer).get_halts_for(address):
        remedy = "lift the halt with `peer resume`"
        return Progress("stalled", "halted", name, f"{name} is halted", remedy)
    if name == peer.name:
        return _convert_fault(name, faults.get_fault(peer) or leases.get_own_fault(peer))
    if has_left(peer, address):
        reason = f"{name} has left or was removed"
        return Progress("stalled", "removed", name, reason, "see `peer member list`")
    neighbour = peer.home.neighbours.all().get(name)
    if neighbour is None:
        reason = f"{name} has not synced yet"
        return Progress("stalled", "not_joined", name, reason, _suggest_doctor(name))
    if not accepts_tasks(peer, name, submitter):
        remedy = f"run `peer config set work.worker yes` on {name}"
        return Progress("stalled", "not_worker", name, f"{name} is not a worker", remedy)
    if neighbour.is_work_unknown:
        reason = f"{name}'s status is unreadable until both machines have the new cluster key"
        unreadable = Progress("unknown", "outdated", name, reason, "see `peer status attention`")
        return _find_silence(peer, neighbour) or unreadable
    fault = leases.get_advertised_capacity(neighbour).fault
    return _find_silence(peer, neighbour) or _convert_fault(name, fault)


def reports_sandbox(peer: LocalPeer, name: str) -> bool:
    """Return whether another peer's heartbeat says that its sandbox has passed a test."""
    return bool(get_advertised_capacity(peer.home.neighbours.all().get(name)).has_sandbox)


def is_overdue(peer: LocalPeer, name: str) -> bool:
    """Return whether a member is suspect, which precedes the end of a lease."""
    neighbour = peer.home.neighbours.all().get(name)
    if neighbour is None:
        return False
    silence_ms = estimate_silence_ms(neighbour, read_clock(peer.clock))
    state = classify_liveness(silence_ms, neighbour.next_tick_ms, neighbour.mean_interval_ms)
    return state in ("suspect", "dead")


def _suggest_doctor(name: str) -> str:
    return f"check that {name} is on, and run `peer doctor` there"


def _convert_fault(name: str, fault: str | None) -> Progress | None:
    if not fault:
        return None
    remedy = f"{faults.describe_remedy(fault)}; the work then resumes"
    return Progress(
        "stalled",
        "fault",
        name,
        f"{name} cannot work",
        remedy,
        f"it {one_line(fault, 140)}",
    )


def _find_silence(peer: LocalPeer, neighbour: Neighbour) -> Progress | None:
    name = neighbour.name
    now = read_clock(peer.clock)
    lease_ms = leases.coordinator_lease_ms(peer, peer.full_address(name))
    silence_ms = estimate_silence_ms(neighbour, now)
    if silence_ms <= lease_ms:
        if neighbour.delay_ms is not None:
            return None
        reason = f"the age of {name}'s heartbeat is unknown, because the clocks differ"
        return Progress("unknown", "outdated", name, reason, "wait for its next heartbeat")
    unchecked_ms = measure_ms_since_check(peer, neighbour, now)
    if silence_ms - unchecked_ms <= lease_ms:
        reason = f"this machine has not checked on {name} for {format_duration(unchecked_ms / 1e3)}"
        return Progress("unknown", "outdated", name, reason, "run `peer tick`")
    reason = f"{name} has been silent for {format_duration(silence_ms / 1000)}"
    silence = Progress("stalled", "silent", name, reason, _suggest_doctor(name))
    # The monotonic clock stops during sleep, after which a synchronised folder needs some time.
    awake_ms = measure_heartbeat_age_ms(neighbour, now) + (neighbour.delay_ms or 0)
    if awake_ms <= lease_ms and not is_url(peer.identity.share):
        return replace(silence, state="unknown", reason=f"{reason}, or the shared folder is behind")
    return silence


def describe_outage(peer: LocalPeer, state: ProgressState) -> Progress:
    """Return the obstacle that this machine cannot use the shared folder."""
    reason = f"{peer.name} cannot reach the shared folder"
    outage = peer.home.problems.get_outage()
    return Progress(state, "outage", peer.name, reason, outage.remedy if outage else "")


def find_lost_contact(peer: LocalPeer, task: Task) -> Progress | None:
    """Return why this machine cannot exchange messages about a remote task, or None."""
    # Another coordinator continues without this machine.
    state: ProgressState = "stalled" if task.is_coordinated_here else "unknown"
    if peer.home.problems.get_outage():
        return describe_outage(peer, state)
    is_stopped = peer.home.state.has(state_keys.PAUSE_REASON)
    if (
        is_stopped
        or peer.home.state.get(state_keys.HAS_LEFT)
        or not get_authorization(peer).may_act
    ):
        reason = f"{peer.name} may not exchange messages about tasks"
        return Progress(state, "stopped_here", peer.name, reason, "see `peer status`")
    if task.coordinator in peer.home.problems.get_subjects("blocked_download"):
        name = peer.short_name(task.coordinator)
        reason = f"messages from {name} cannot be received"
        return Progress("unknown", "outdated", name, reason, "see `peer status attention`")
    return None


def list_workers(peer: LocalPeer, task: Task) -> list[str]:
    """Return the short names of the peers to which a remote task may be assigned."""
    options = task.options
    may_return = options.on_submitter or (task.is_own and task.is_coordinated_here)
    return [
        name
        for name in list_possible_workers(peer, options)
        if options.on or accepts_tasks(peer, name, task.submitter)
        if options.on or may_return or peer.full_address(name) != (task.submitter or peer.address)
    ]


def describe_empty_pool(peer: LocalPeer, options: TaskOptions) -> Progress | None:
    """Return the obstacle that a task could use a pool, but none of its workers is running."""
    pools = list_squad_pools(peer, options.squad)
    if options.on or not (pools and may_use_pool(peer, options)):
        return None
    names = list_possible_workers(peer, options)
    if any(is_pool_worker(name) and not is_departed_worker(peer, name) for name in names):
        return None
    reason = f"pool {pools[0]} has no running worker"
    remedy = "start one with `peer run --token-file FILE`; the task stays queued"
    if problem := find_admission_problem(peer, options.squad):
        reason += f" and admits none, because {problem}"
        remedy = f"name a running coordinator with `peer squad coordinator {options.squad} NAME`"
    return Progress("stalled", "pool_empty", "", reason, remedy)


def find_admission_problem(peer: LocalPeer, squad: str) -> str | None:
    """Return why a squad's pools neither admit nor renew workers, or None.

    Only the coordinator in the roster can do that. A standby takes over nothing but its tasks.
    """
    roster = get_authorization(peer).roster
    coordinator = roster.get_squad_coordinator(squad) if roster else None
    if not coordinator:
        return "its squad has no coordinator"
    if coordinator == peer.name:
        return None
    if has_left(peer, peer.full_address(coordinator)):
        return f"its coordinator {coordinator} has left"
    neighbour = peer.home.neighbours.all().get(coordinator)
    silence = _find_silence(peer, neighbour) if neighbour else None
    if silence and silence.code == "silent":
        return f"its coordinator {coordinator} is silent"
    return None


def is_departed_worker(peer: LocalPeer, name: str) -> bool:
    """Return whether a peer is a pool worker that is not running, which needs no repair."""
    absence = find_absence(peer, name) if is_pool_worker(name) else None
    return absence is not None and absence.code in ("silent", "removed", "not_joined")


def list_present(peer: LocalPeer, addresses: Sequence[str]) -> list[str]:
    """Return the short names of those of some peers that are known to be able to work."""
    return [name for name in map(peer.short_name, addresses) if not find_absence(peer, name)]


def describe_unsuitability(
    peer: LocalPeer, name: str, method: str, options: TaskOptions, submitter: str = ""
) -> str:
    """Explain which engine, method or label of a task a machine lacks, or return ""."""
    from peer.coding.tasks.dispatch.engine_offers import offers_engine, split_engine_option

    if name == peer.name:
        from peer.coding.tasks.dispatch.capacity import get_local_capacity

        capacity = get_local_capacity(peer, is_own_task=not submitter)
    else:
        capacity = leases.get_advertised_capacity(peer.home.neighbours.all().get(name))
    options = split_engine_option(options)
    if not capacity.engines and uses_agent(peer, method):
        return f"{name} has no agent available"
    if not offers_engine(peer, name, options, submitter):
        return f"{name} does not offer {options.engine or options.model}"
    if method not in (*capacity.methods, *BUILTIN_METHODS):
        return f"{name} does not have the method {method}"
    if not accepts_labels(capacity.labels, options.labels):
        return f"{name} does not accept its labels"
    return ""
