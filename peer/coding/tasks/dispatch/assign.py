"""Choose a coordinator for each new task, and a worker for each attempt.

1. `validate_remote_task` rejects a task that can never run, and `select_coordinator` decides which
   peer owns it.
2. On that peer, `dispatch_pending` assigns every ready task, and `publish` sends the records.
3. `leases` requeues an attempt whose worker has fallen silent.
4. `coordinator` applies the worker's result, question, failure or refusal.

The worker's side is in `assignee`, and the submitter's in `submissions` and `replica`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.bus.health.liveness import evaluate_liveness
from peer.bus.mail.recipients import resolve_recipient
from peer.bus.mail.updates import flush_outbox
from peer.coding.tasks.budgets.limits import (
    find_exhausted_budget,
    is_charter_exhausted,
    is_fully_reserved,
    reserve_portion,
)
from peer.coding.tasks.dispatch import assignee, engine_offers, late_reports
from peer.coding.tasks.dispatch.capacity import get_local_capacity
from peer.coding.tasks.dispatch.eligibility import can_assign_to, is_eligible_worker, is_halted
from peer.coding.tasks.labels import accepts_labels
from peer.coding.tasks.lifecycle import (
    faults,
    leases,
    merge_state,
    reviews,
)
from peer.coding.tasks.lifecycle.leases import get_advertised_capacity
from peer.coding.tasks.lifecycle.methods import list_methods, uses_agent
from peer.coding.tasks.policy.provenance import has_doubtful_predecessor, list_task_parties
from peer.coding.tasks.policy.succession import find_acting_coordinator
from peer.coding.tasks.policy.workers import accepts_tasks, describe_non_worker, refuse_agent
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.transfer import checkpoints, publish, submissions
from peer.coding.tasks.wire.heartbeat import Capacity
from peer.coding.tasks.wire.task_messages import TaskSubmission
from peer.coding.tasks.wire.tasks import (
    BUILTIN_METHODS,
    LOCAL_ONLY_METHODS,
    ReasonCode,
    is_method_name,
)
from peer.home.caller import get_agent_name
from peer.home.clock import read_clock
from peer.home.local_peer import LocalPeer
from peer.home.processes.departure import DEPARTURE_REASON
from peer.home.storage.neighbours import Neighbour
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import evaluate_policy
from peer.trust.governance.squads import (
    is_pool_worker,
    list_squad_pools,
    list_squad_workers,
)
from peer.trust.members import find_epoch
from peer.trust.policy import Action, is_allowed
from soma_protocol import canonical, limits
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.page import ALL
from soma_protocol.records import replace
from soma_registry.batch import get_batching

# The rest of a message is for the task's notes, its context and its result.
_MAX_TEXT_BYTES = limits.relayed_bytes_max // 3
# After these outcomes, the same worker continues in its worktree and agent session.
_CONTINUED_OUTCOMES = (
    "question",
    "conflict",
    "check_failed",
    "rejected",
    "landed",
    "done",
    "cancelled",
)


def select_coordinator(peer: LocalPeer, options: TaskOptions) -> str:
    """Return the full address of the peer that should own a new task, or "" for the local peer.

    That is the squad's coordinator, or else the peer of `--on`. A recurring task stays here, and so
    does a task that has to wait for this peer's budget in the charter.
    """
    if options.every or is_charter_exhausted(peer):
        return ""
    if options.squad:
        address = find_acting_coordinator(peer, options.squad)
    else:
        address = peer.full_address(options.on) if options.on else ""
    is_usable = address not in ("", peer.address) and accepts_tasks(peer, address)
    is_usable = is_usable and not is_pool_worker(address)
    return address if is_usable and can_assign_to(peer, address) else ""


def validate_remote_task(
    peer: LocalPeer, text: str, method: str, options: TaskOptions, origin: TaskOrigin
) -> None:
    """Check that a new task can be dispatched to another peer.

    Args:
        peer: The local peer.
        text: The task description.
        method: The method that will run the task, such as `agent` or `echo`.
        options: The task options. `on` or `squad` is set, or both.
        origin: The task's origin.

    Raises:
        UsageError: The options conflict, the text is too long, the method is unknown or local-only,
            or a check was requested but there is no sandbox.
        NotFoundError: The target peer does not exist or the squad is empty.
        HumanNeededError: Policy forbids sending tasks to a candidate or requires approval, or no
            candidate is a worker.
    """
    if options.on == ALL:
        raise UsageError("a task runs on one peer; use --on NAME or --squad SQUAD")
    if options.on:
        refuse_agent(peer, options.on)
    if method in LOCAL_ONLY_METHODS:
        raise UsageError(f"method {method} can only run locally; remove --on and --squad")
    if len(canonical.encode([text + options.check])) > _MAX_TEXT_BYTES:
        raise UsageError("the task text is too long to send; put it in a file and use --attach")
    candidates = [options.on] if options.on else list_squad_workers(peer, options.squad)
    if not (candidates or list_squad_pools(peer, options.squad)):
        raise NotFoundError(
            f"squad {options.squad} has no members; ask a steward to run `peer squad add "
            f"{options.squad} NAME`"
        )
    is_pinned = options.on and options.squad
    if is_pinned and peer.short_name(options.on) not in list_squad_workers(peer, options.squad):
        raise UsageError(
            f"{options.on} is not in squad {options.squad}; name a member, or remove the squad"
        )
    _check_candidates(peer, candidates)
    may_grow = not options.on and list_squad_pools(peer, options.squad)
    if not (may_grow or any(accepts_tasks(peer, name) for name in candidates)):
        raise HumanNeededError(describe_non_worker(candidates[0]))
    engine_offers.validate_remote_engine(peer, options)
    neighbours = peer.home.neighbours.all()
    known_methods = set(list_methods(peer))
    for name in candidates:
        known_methods.update(get_advertised_capacity(neighbours.get(name)).methods)
    # A named peer may have a method that it has not advertised, and otherwise refuses the task.
    if method not in known_methods and not (options.on and is_method_name(method)):
        choices = ", ".join(sorted(known_methods))
        raise UsageError(f"unknown method {method[:40]!r}; choose from {choices}")
    if options.check and not select_coordinator(peer, options):
        from peer.coding.tasks.policy import (
            confinement,  # Deferred: idle ticks load this module.
        )

        if confinement.select_sandbox_mode(peer, options, origin, trusted=False) == "no-shell":
            need = "checking another peer's work"
            raise UsageError(confinement.describe_missing_sandbox(peer, need))


def _check_candidates(peer: LocalPeer, candidates: Sequence[str]) -> None:
    """Raise HumanNeededError unless all of these peers may be sent tasks."""
    by_user = not get_agent_name(peer.caller)
    for name in candidates:
        if peer.full_address(name) != peer.address:
            decision = evaluate_policy(
                peer,
                TaskSubmission.kind,
                resolve_recipient(peer, get_authorization(peer), name),
                by_user=by_user,
            )
            if decision.verdict in ("approve", "forbidden"):
                raise HumanNeededError(f"{decision.rule}; only a steward can change that")


def dispatch_pending(peer: LocalPeer, *, may_pack: bool = True) -> list[str]:
    """Assign every ready task for which a peer is available, and queue all messages that are due.

    Args:
        peer: The local peer.
        may_pack: False in a tick, which leaves the messages with attachments to a worker.

    Returns:
        The addresses that now have queued messages. Pass them to `flush_outbox`.
    """
    if leases.is_stale_coordinator(peer):
        return []
    now_ms = peer.clock.wall_ms()
    if (due_ms := peer.home[TaskStore].get_next_due_ms(now_ms)) is not None and due_ms <= now_ms:
        # Local workers also promote due tasks, but they may all be busy.
        with peer.home.transaction():
            peer.home[TaskStore].promote_due(now_ms)
    if get_authorization(peer).may_act:
        reviews.advance_reviews(peer)
    _explain_waits(peer)
    coordinators = late_reports.exchange_reports(peer, may_pack=may_pack)
    for pending in _iter_assignable_tasks(peer):
        # Choose again under the write lock, because other processes fill the same slots.
        with peer.home.transaction():
            task = peer.home[TaskStore].get_by_row_id(pending.row_id)
            name = select_assignee(peer, task) if task == pending else None
            if name is None:
                continue
            if name == peer.name:
                _assign_locally(peer, task)
            else:
                assign_task(peer, task, peer.full_address(name))
    return [
        *submissions.send_submissions(peer, may_pack=may_pack),
        *coordinators,
        *publish.publish_records(peer, may_pack=may_pack),
        *checkpoints.update_standbys(peer, may_pack=may_pack),
    ]


def _waits_for_budget(task: Task) -> bool:
    return task.origin.is_from_issue and task.reason_code == "daily_budget"


def _explain_waits(peer: LocalPeer) -> None:
    """Set or clear the reason of each pending task that waits for an engine or a daily budget."""
    for task in _list_pending_tasks(peer):
        reason = engine_offers.describe_missing_engine(peer, task.options, task.submitter)
        code: ReasonCode = "engine_missing" if reason else ""
        is_for_issue = task.uses_daily_budget and task.origin.is_from_issue
        if not reason and is_for_issue and uses_agent(peer, task.method):
            budget = find_exhausted_budget(peer, task)
            if budget and _waits_for_budget(task._replace(reason_code=budget.reason_code)):
                reason, code = budget.exhausted_reason, budget.reason_code
        was_explained = task.reason_code == "engine_missing" or _waits_for_budget(task)
        if (reason, code) != (task.reason, task.reason_code) and (reason or was_explained):
            with peer.home.transaction():
                if peer.home[TaskStore].get_by_row_id(task.row_id) == task:
                    peer.home[TaskStore].update(task.row_id, reason=reason, reason_code=code)
                    peer.home[TaskSyncStore].raise_revision(task.row_id)


def sync_tasks(peer: LocalPeer, tasks: Sequence[Task], *, in_background: bool = False) -> None:
    """Tell other peers about a change to some tasks now; see `flush_outbox`."""
    if any(task.options.is_remote or task.options.reviewer for task in tasks):
        coordinators = [task.coordinator for task in tasks]
        recipients = [*coordinators, *dispatch_pending(peer)]
        if any(coordinators) and in_background and get_batching(peer.share).is_rate_limited:
            # The push carries a heartbeat, which should show the freed slot.
            assignee.record_capacity(peer, may_act=get_authorization(peer).may_act)
        flush_outbox(peer, recipients, in_background=in_background)


def has_dispatchable_task(peer: LocalPeer) -> bool:
    """Return whether any pending remote task could be assigned now."""
    return any(_iter_assignable_tasks(peer))


def _iter_assignable_tasks(peer: LocalPeer) -> Iterator[Task]:
    """Yield each pending task that has a worker when its turn comes.

    Once no member is free for a new task, the members are not examined again for other tasks with
    the same requirements. A long queue would otherwise cost its length times the squad's size.
    """
    unmet: list[tuple[object, ...]] = []
    for task in _list_pending_tasks(peer):
        requirements = _get_requirements(task)
        if requirements in unmet:
            continue
        with peer.home.db.pin_data_version():
            has_worker = select_assignee(peer, task) is not None
            if requirements and not (has_worker or _find_available_members(peer, task)):
                unmet.append(requirements)
        if has_worker:
            yield task


def _get_requirements(task: Task) -> tuple[object, ...]:
    """Return all that decides which members can run a squad's task, or () if it has a history."""
    if task.attempt or task.term > 1 or task.options.on:
        return ()
    return task.method, task.options, task.origin, task.submitter, task.code, task.cause


def has_unsent_messages(peer: LocalPeer) -> bool:
    """Return whether `dispatch_pending` would try to send a submission or a record."""
    return bool(
        publish.list_due_records(peer)
        or submissions.list_unsent_batches(peer)
        or checkpoints.list_due_updates(peer)
        or late_reports.has_due_reports(peer)
    )


def _list_pending_tasks(peer: LocalPeer) -> list[Task]:
    return peer.home[TaskStore].list_awaiting_dispatch() if get_authorization(peer).may_act else []


def select_assignee(peer: LocalPeer, task: Task) -> str | None:
    """Choose the peer that should run a task next.

    A task that reopens waits for its last worker while that peer is alive. Otherwise, squad members
    are ranked by fewest failed attempts at it, and then as `routing` describes.
    Another peer's task goes
    back to its submitter, which may be asleep, only if its options ask for that. The task's
    reviewer gets it only if no other member could, even after waiting.

    Returns:
        The peer's short name, or None if the task has to wait. The name is the local peer's if a
        budget is permanently exhausted, so that the task fails locally and the user is told why.
    """
    if late_reports.has_pending_report(peer, task):
        return None
    if uses_agent(peer, task.method) and (budget := find_exhausted_budget(peer, task)):
        return None if budget.refills else peer.name
    if uses_agent(peer, task.method) and is_fully_reserved(peer, task):
        return None
    if task.options.on:
        return _select_pinned_worker(peer, task)
    if not (free_slots := _find_available_members(peer, task)):
        return None
    from peer.coding.tasks.dispatch.routing import (
        choose_member,  # Deferred: idle ticks load this module.
    )

    return choose_member(peer, task, free_slots)


def _find_available_members(peer: LocalPeer, task: Task) -> dict[str, int]:
    """Return the free slots of the most suitable members among those that can run a task now."""
    options = task.options
    neighbours = peer.home.neighbours.all()
    attempts = peer.home[TaskStore].list_attempts(task)
    past_workers = [peer.short_name(attempt.worker or peer.address) for attempt in attempts]
    failed_workers = [
        name
        for name, attempt in zip(past_workers, attempts, strict=True)
        if attempt.outcome in ("error", "gave_up", "declined", "lease_expired")
    ]
    available = {}
    capable_names = set()
    for name in list_squad_workers(peer, options.squad):
        neighbour = neighbours.get(name)
        is_alive = neighbour is None or _is_alive(peer, neighbour)
        is_alive = is_alive and not leases.is_presumed_silent(peer, name)
        if not is_alive or not is_eligible_worker(peer, task, peer.full_address(name)):
            continue
        # A hand-back arrives before the heartbeat that announces the departure.
        is_leaving = is_pool_worker(name) and task.reason == f"{name} {DEPARTURE_REASON}"
        if is_leaving or _has_fault(peer, name):
            continue
        if not engine_offers.offers_engine(peer, name, options, task.submitter):
            continue
        if past_workers[-1:] == [name] and attempts[-1].outcome in _CONTINUED_OUTCOMES:
            return {name: 1}
        if (free_slots := _count_free_slots(peer, name, neighbour, task)) is None:
            continue
        capable_names.add(name)
        if free_slots > 0:
            available[name] = free_slots
    if options.reviewer and len(capable_names) > 1:
        available.pop(peer.short_name(options.reviewer), None)
    ranks = {name: failed_workers.count(name) for name in available}
    return {name: free for name, free in available.items() if ranks[name] == min(ranks.values())}


def _select_pinned_worker(peer: LocalPeer, task: Task) -> str | None:
    """Return the peer of `on` unless it is unavailable.

    It gets one attempt even if it does not advertise the method, so that the user sees its refusal.
    """
    name = peer.short_name(task.options.on)
    neighbour = peer.home.neighbours.all().get(name)
    lacks_method = (
        task.interruptions
        and neighbour
        and neighbour.work
        and not _supports_method(get_advertised_capacity(neighbour), task.method)
    )
    is_unavailable = lacks_method or (neighbour and neighbour.state in ("dead", "halted"))
    is_unavailable = is_unavailable or leases.is_presumed_silent(peer, name)
    if is_unavailable or is_halted(peer, name) or not can_assign_to(peer, name):
        return None
    has_engine = engine_offers.offers_engine(peer, name, task.options, task.submitter)
    return name if has_engine and not _has_fault(peer, name) else None


def _has_fault(peer: LocalPeer, name: str) -> bool:
    if name == peer.name:
        return bool(faults.get_fault(peer))
    return bool(get_advertised_capacity(peer.home.neighbours.all().get(name)).fault)


def _is_alive(peer: LocalPeer, neighbour: Neighbour) -> bool:
    """Return whether a member was alive at the last tick, or has sent a heartbeat since then."""
    return "alive" in (
        neighbour.state,
        evaluate_liveness(peer, get_authorization(peer), neighbour, read_clock(peer.clock)),
    )


def _supports_method(capacity: Capacity, method: str) -> bool:
    return method in BUILTIN_METHODS or method in capacity.methods


def _count_free_slots(
    peer: LocalPeer, name: str, neighbour: Neighbour | None, task: Task
) -> int | None:
    """Return how many more such tasks a peer can start, or None if it takes none of this kind.

    The tasks that were sent since its heartbeat count as started.
    """
    tasks = peer.home[TaskStore]
    labels = task.options.labels
    capacity = (
        get_local_capacity(
            peer, is_own_task=is_allowed(Action.USE_LOGIN, list_task_parties(peer, task))
        )
        if name == peer.name
        else get_advertised_capacity(neighbour)
    )
    if not _supports_method(capacity, task.method) or not accepts_labels(capacity.labels, labels):
        return None
    if name == peer.name:
        is_exhausted = uses_agent(peer, task.method) and is_charter_exhausted(peer)
        return 0 if is_exhausted else capacity.free_slots
    if neighbour is not None and neighbour.is_work_unknown:
        return 0
    held_ids = [lease_id.partition(":")[0] for lease_id in capacity.leases]
    advertised_leases = sum(map(tasks.is_coordinated_here, held_ids))
    return capacity.free_slots + advertised_leases - tasks.count_assigned(peer.full_address(name))


def _assign_locally(peer: LocalPeer, task: Task) -> None:
    """Pass an open task to the local workers, with its portion of the budgets."""
    peer.home[TaskStore].set_assignee(task)
    # Without a portion, the worker finds the exhausted budget and fails the task.
    if uses_agent(peer, task.method) and not find_exhausted_budget(peer, task):
        reserve_portion(peer, task)


def assign_task(peer: LocalPeer, task: Task, worker: str) -> bool:
    """Start a new attempt on another peer. Must be called inside a transaction.

    Args:
        peer: The local peer, which coordinates the task.
        task: An open task.
        worker: The worker's full address.

    Returns:
        False if another process changed the task first.
    """
    store = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    if not store.assign(task, worker, now_ms):
        return False
    task = merge_state.fix_base(peer, store.get_by_row_id(task.row_id))
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    config = queue.state.config if queue else None
    needs_access = config and (config.hosts or config.ports)
    if needs_access:
        store.update(task.row_id, reason_code="start_unconfirmed")
    if uses_agent(peer, task.method):
        reserve_portion(peer, task)
    run_id = store.start_run(task, worker, "", find_epoch(peer, worker), now_ms)
    if is_pool_worker(worker):
        store.mark_pool_run(run_id)
    elif has_doubtful_predecessor(peer, task):  # The worker is not told who wrote those results.
        store.update(task.row_id, origin=replace(task.origin, no_lesson=True))
    peer.home[TaskSyncStore].subscribe(task.row_id, worker)
    return True
