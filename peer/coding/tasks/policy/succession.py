"""Choose and sign the standbys of a squad's task, and decide whether a signed succession counts."""

from __future__ import annotations

from peer.coding.tasks.labels import accepts_labels
from peer.coding.tasks.lifecycle import leases
from peer.coding.tasks.lifecycle.merge_state import has_unmerged_commits
from peer.coding.tasks.policy.workers import accepts_tasks
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.wire.succession import MAX_RANKS, Rank, Succession
from peer.coding.tasks.wire.task_messages import TaskSubmission
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from peer.trust.governance.squads import find_squad_coordinator, is_pool_worker, list_squad_members
from peer.trust.members import find_epoch, has_left
from peer.trust.policy import list_own_machines
from soma_protocol import canonical
from soma_protocol.records import replace


def sign_succession(peer: LocalPeer, task: Task) -> Succession | None:
    """Return the succession of a task that is about to be submitted, or None without standbys."""
    options = task.options
    if not _may_have_standbys(options):
        return None
    store = peer.home[TaskStore]
    first = Rank(task.coordinator, find_epoch(peer, task.coordinator))
    # A machine that is down gets any rank that is left, because it may be the last one running.
    candidates = [rank for rank in _list_candidates(peer, options) if rank != first]
    # Tasks that share a queue or depend on each other should fail over to the same peer.
    preferred = peer.home[TaskSyncStore].list_latest_standbys()
    chosen = sorted(
        candidates,
        key=lambda rank: (not leases.is_available(peer, rank), rank.address not in preferred),
    )[: MAX_RANKS - 1]
    # All successions follow one cycle, so that they agree on who replaces a given coordinator.
    appointed = find_squad_coordinator(peer, options.squad)
    cycle = sorted(
        (first, *chosen),
        key=lambda rank: (rank.address != appointed, _get_preference(peer, rank.address)),
    )
    ranks = (*cycle[cycle.index(first) :], *cycle[: cycle.index(first)])
    plan = store.list_by_plan(task.plan) if task.plan and options.plan_budget else []
    if shared := next((member.succession for member in plan if member.succession), None):
        # Tasks that share a budget must fail over to the same peer.
        if shared.ranks[0] != first or not set(shared.ranks[1:]) <= set(candidates):
            return None
        ranks = shared.ranks
    if len(ranks) == 1:
        return None
    queue = peer.home[MergeQueueStore].find_submitted_state(task.code.queue)
    unsigned = Succession(
        task=task.id,
        term=task.term,
        ranks=ranks,
        root=queue.root if queue else None,
        key=peer.signer.key,
        signature="",
    )
    signature = peer.signer.sign(unsigned.encode_signed_part(peer.identity.network, peer.address))
    return replace(unsigned, signature=canonical.encode_base64(signature))


def _get_preference(peer: LocalPeer, address: str) -> tuple[bool, str]:
    name = peer.short_name(address)
    return name not in list_own_machines(peer), name


def _may_have_standbys(options: TaskOptions) -> bool:
    # The files of a task for one machine must not reach any other.
    return bool(options.squad) and not (options.on and (options.files or options.send_copies))


def is_eligible_standby(peer: LocalPeer, options: TaskOptions, address: str) -> bool:
    """Return whether the present roster lets a peer get a task without its submitter's command."""
    members = list_squad_members(peer, options.squad)
    return _may_have_standbys(options) and peer.short_name(address) in members


def _list_candidates(peer: LocalPeer, options: TaskOptions) -> list[Rank]:
    """Return the members that could be assigned a task, the user's own machines first."""
    neighbours = peer.home.neighbours.all()
    names = set(list_squad_members(peer, options.squad)) & set(neighbours) - {peer.name}
    ranks = []
    for name in sorted(names, key=lambda name: _get_preference(peer, name)):
        address = peer.full_address(name)
        rank = Rank(address, find_epoch(peer, address))
        decision = evaluate_policy(peer, TaskSubmission.kind, address, by_user=True)
        if (
            not has_left(peer, address)
            and not get_authorization(peer).get_halts_for(address)
            and accepts_tasks(peer, name)
            and accepts_labels(
                leases.get_advertised_capacity(neighbours[name]).labels, options.labels
            )
            and decision.verdict == "allowed"
        ):
            ranks.append(rank)
    return ranks


def find_acting_coordinator(peer: LocalPeer, squad: str) -> str:
    """Return the address of the peer that should get a squad's next task, or "" if there is none.

    New tasks join unmerged ones that have failed over, so that all are in one merge queue.
    """
    appointed = find_squad_coordinator(peer, squad)
    if appointed in ("", peer.address):
        return appointed
    members = list_squad_members(peer, squad)
    for task in reversed(peer.home[TaskStore].list_own_replicas()):
        is_open = not task.is_finished or has_unmerged_commits(task)
        if is_open and task.options.squad == squad:
            if peer.short_name(task.coordinator) in members:
                return task.coordinator
            break
    if leases.is_available(peer, Rank(appointed)):
        return appointed
    candidates = _list_candidates(peer, TaskOptions(squad=squad))
    return next((rank.address for rank in candidates if leases.is_available(peer, rank)), appointed)


def is_genuine(peer: LocalPeer, succession: Succession, submitter: str, task_id: str) -> bool:
    """Return whether a member has signed a succession for this task with a key that is trusted."""
    authorization = get_authorization(peer)
    if succession.task != task_id or not authorization.admits(submitter):
        return False
    member = authorization.find_member(peer.short_name(submitter))
    if member is None or member.get_key_state(succession.key) not in ("active", "retired"):
        return False
    return succession.has_valid_signature(peer.identity.network, submitter)


def may_coordinate(peer: LocalPeer, succession: Succession, term: int, address: str) -> bool:
    """Return whether a peer owns a term of a genuine succession, is a member and is not halted."""
    authorization = get_authorization(peer)
    return (
        succession.find_owner(term) == address
        and authorization.admits(address)
        and not is_pool_worker(address)
        and not authorization.get_halts_for(address)
    )
