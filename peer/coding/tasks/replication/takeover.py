"""Begin a new term for the user's tasks, as their submitter.

`hand_over` raises each task's term beyond those of its standbys, and tells the old coordinator and
the squad, so that records and events of earlier terms no longer count. The new coordinator resumes
from the replica. `failover` decides when a coordinator is replaced without the user's command.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from peer.bus.mail.recipients import resolve_recipient
from peer.bus.mail.updates import flush_outbox, send_update
from peer.coding.tasks.dispatch import assign, late_reports
from peer.coding.tasks.dispatch.eligibility import can_assign_to
from peer.coding.tasks.lifecycle import kept_work, leases, merge_state
from peer.coding.tasks.lifecycle.incidents import record_incident
from peer.coding.tasks.lifecycle.review_records import sum_review_cost
from peer.coding.tasks.lifecycle.states import is_unaccepted
from peer.coding.tasks.policy.succession import is_eligible_standby
from peer.coding.tasks.policy.workers import accepts_tasks, describe_non_worker, refuse_agent
from peer.coding.tasks.progress.machines import find_absence
from peer.coding.tasks.replication import coordinator, replica
from peer.coding.tasks.repository.repositories import name_queue
from peer.coding.tasks.state_keys import COORDINATOR_EPOCH, RESIGNED_TERM, TASK_EPOCH
from peer.coding.tasks.storage.events import EventStore
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import LOCAL_PEER, LOCAL_WORKERS, Task
from peer.coding.tasks.storage.standby import StandbyStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.transfer import artifacts, submissions
from peer.coding.tasks.wire.succession import MAX_TERM, Succession, start_next_block
from peer.coding.tasks.wire.task_messages import TaskEvent, TaskRecord
from peer.coding.tasks.wire.tasks import State
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_pool_worker, list_common_squads, list_squad_workers
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.records import replace

_MAX_RESIGNED_TERM = MAX_TERM // 2  # The tasks must still be able to move.


def move_tasks(peer: LocalPeer, source: str, destination: str) -> list[Task]:
    """Give all the user's unmerged tasks on one peer to another coordinator, and return them.

    A task that `--on` tied to the first peer now runs on the second. A plan with a budget moves
    whole, including its tasks on other peers.

    Args:
        peer: The local peer.
        source: The name or address of the current coordinator, which may be the local peer.
        destination: The same for the new coordinator.

    Raises:
        NotFoundError: The destination is unknown, or the source has none of the user's tasks.
        UsageError: Both are the same peer, or the destination cannot take the tasks.
        HumanNeededError: The caller is an agent.
    """
    require_user(peer.caller, "move tasks")
    old = peer.full_address(source)
    new = peer.full_address(destination)
    if new != peer.address:
        resolve_recipient(peer, get_authorization(peer), destination)
    refuse_agent(peer, destination)
    if old == new:
        raise UsageError("--from and --to name the same peer; choose another coordinator")
    if new != peer.address and not can_assign_to(peer, new):
        raise UsageError(f"{destination} cannot be sent tasks; check the charter")
    if not accepts_tasks(peer, new):
        raise UsageError(describe_non_worker(destination))
    absence = find_absence(peer, peer.short_name(new)) if new != peer.address else None
    if absence and absence.state == "stalled":
        raise UsageError(f"{absence.reason}; choose another machine from `peer member list`")
    check_own_epoch(peer)
    if peer.folder is not None:
        artifacts.unpack_all(peer)  # A result of the old term is dropped unless it is unpacked.
    with peer.home.transaction():
        candidates = [
            task
            for task in peer.home[TaskStore].list_own_remote()
            if old in (task.coordinator or peer.address, _get_sole_worker(peer, task))
            # Another coordinator could not enforce the daily budget.
            and (new == peer.address or not task.uses_daily_budget)
        ]
        tasks = _complete_plans(peer, _select_movable(peer, candidates))
        if not tasks:
            raise NotFoundError(f"{source} has none of your unmerged tasks; see `peer task list`")
        if new != peer.address and _share_budget_with_local_task(peer, tasks):
            raise UsageError(
                f"a plan shares its budget with a task that only {peer.name} can run; use "
                f"`peer task move --from {source} --to {peer.name}`, or cancel the plan"
            )
        if new != peer.address and (held := [task for task in tasks if task.origin.awaits]):
            raise UsageError(
                f"task {held[0].id[:8]} waits for answers that arrive on {peer.name}",
                "move the tasks once it has them, or cancel it",
            )
        if is_pool_worker(new):
            raise UsageError(
                f"{destination} is a pool worker, which cannot coordinate", "name another member"
            )
        _check_handoffs(peer, tasks, new)
        for task in tasks:
            if _get_sole_worker(peer, task) == old:
                options = replace(task.options, on=peer.short_name(new))
                peer.home[TaskStore].update(task.row_id, options=options)
        leases.presume_silent(peer, old)
        recipients = hand_over(peer, tasks, new)
    flush_outbox(peer, [*assign.dispatch_pending(peer), *recipients])
    return [peer.home[TaskStore].get_by_row_id(task.row_id) for task in tasks]


def _check_handoffs(peer: LocalPeer, tasks: Sequence[Task], address: str) -> None:
    """Raise UsageError if a move would take a conversation out of the user's squads."""
    for task in tasks if address != peer.address else ():
        if task.origin.is_handoff and not list_common_squads(peer, [address]):
            raise UsageError(
                f"task {task.id[:8]} has your conversation, and {peer.short_name(address)} is not "
                "in your squad; choose another peer, or run `peer handoff back` first"
            )


def _get_sole_worker(peer: LocalPeer, task: Task) -> str:
    """Return the peer of a task's `--on`, or "" if the task belongs to a squad."""
    return "" if task.options.squad else peer.full_address(task.options.on)


def _select_movable(peer: LocalPeer, candidates: Sequence[Task]) -> list[Task]:
    """Return the unfinished or unmerged candidates, with those that must stay with them.

    The latter are their predecessors, and the cancelled tasks that are linked to any of them. A
    retry of a task that had stayed behind would not get its predecessors' commits. A plan with a
    budget moves whole, because its coordinator must know its total cost. Reviews never move.
    """
    candidates = [task for task in candidates if not task.origin.review_of]
    links = {
        task.id: {task.id, *(other.id for other in peer.home[TaskStore].list_dependencies(task))}
        for task in candidates
    }
    remaining = [task for task in candidates if _has_remaining_work(task)]
    needed_ids = {link for task in remaining for link in links[task.id]}
    cancelled = [links[task.id] for task in candidates if task.state == "cancelled"]
    budgeted = [{task.id, task.plan or ""} for task in candidates if task.options.plan_budget]
    needed_ids = add_linked_ids(needed_ids, [*cancelled, *budgeted])
    return [task for task in candidates if task.id in needed_ids]


def _collect_budgeted_plans(tasks: Sequence[Task]) -> set[str]:
    return {task.plan for task in tasks if task.plan and task.options.plan_budget}


def _complete_plans(peer: LocalPeer, tasks: Sequence[Task]) -> list[Task]:
    """Reload some tasks, and add those that share a budget with them, and their predecessors.

    A coordinator that kept a task of the plan would go on spending the same remainder.
    """
    store = peer.home[TaskStore]
    selected = {task.row_id: store.get_by_row_id(task.row_id) for task in tasks}
    completed = set[str]()
    while plans := _collect_budgeted_plans([*selected.values()]) - completed:
        completed |= plans
        remote = {task.row_id: task for task in store.list_own_remote()}
        for task in remote.values():
            if task.plan not in plans or task.origin.review_of:
                continue
            selected[task.row_id] = task
            for other in store.list_dependencies(task) if _has_remaining_work(task) else ():
                if other.row_id in remote and other.coordinator == task.coordinator:
                    selected[other.row_id] = other
    return [selected[row_id] for row_id in sorted(selected)]


def _share_budget_with_local_task(peer: LocalPeer, tasks: Sequence[Task]) -> bool:
    return any(
        not member.options.is_remote
        for plan in _collect_budgeted_plans(tasks)
        for member in peer.home[TaskStore].list_by_plan(plan)
    )


def _has_remaining_work(task: Task) -> bool:
    is_unmerged = task.state == "done" and merge_state.has_unmerged_commits(task)
    has_command = any(command.action != "merged" for command in task.pending_commands)
    return task.state not in ("done", "cancelled") or is_unmerged or has_command


def add_linked_ids(ids: set[str], groups: Collection[set[str]]) -> set[str]:
    """Return some IDs with those of all groups that overlap them, directly or indirectly."""
    while added := {link for group in groups if group & ids for link in group} - ids:
        ids = ids | added
    return ids


def resubmit_tasks(peer: LocalPeer, tasks: Sequence[Task], new: str, min_term: int = 0) -> str:
    """Apply `hand_over` without the user's command, and return the new coordinator's address.

    A standby can provoke this. If a linked task is not meant for `new`, they all come to the local
    peer instead, with the squad tasks that `new` has, on which they may build (FAILOVER-1).
    """
    tasks = _complete_plans(peer, tasks)
    if new != peer.address and not all(
        new == task.coordinator
        or peer.short_name(new) == peer.short_name(task.options.on)
        or is_eligible_standby(peer, task.options, new)
        for task in tasks
    ):
        tasks, new = [*tasks, *_list_recallable(peer, new)], peer.address
    hand_over(peer, tasks, new, min_term)
    return new


def _list_recallable(peer: LocalPeer, address: str) -> list[Task]:
    """Return the user's unmerged squad tasks on a coordinator, and those linked to them."""
    candidates = [
        task
        for task in peer.home[TaskStore].list_own_replicas(include_archived=True)
        if task.coordinator == address and not is_unaccepted(task)
    ]
    return _select_squad_tasks(peer, _select_movable(peer, candidates))


def hand_over(peer: LocalPeer, tasks: Sequence[Task], new: str, min_term: int = 0) -> list[str]:
    """Begin a new term for some of the user's tasks. Must be called inside a transaction.

    Args:
        peer: The local peer, which is the submitter.
        tasks: The tasks. All others that share a plan's budget with them get a new term too.
        new: The new coordinator's full address, which may be the local peer's or the old one's.
        min_term: A term that the new one must exceed.

    Returns:
        The peers that were told. The new coordinator gets its batch from `dispatch_pending`.
    """
    store = peer.home[TaskStore]
    recipients = list[str]()
    opened_queues = set[str]()
    tasks = _complete_plans(peer, tasks)
    for task in tasks:
        if task.is_coordinated_here:
            merge_state.withdraw_commits(peer, task)
        _leave_succession(peer, store.get_by_row_id(task.row_id))
    tasks = [store.get_by_row_id(task.row_id) for task in tasks]
    for row_id in [task.row_id for task in tasks]:
        task = store.get_by_row_id(row_id)
        before = kept_work.prepare_for_term(peer, task)
        state = _get_checkpoint_state(peer, task)
        term = _choose_term(peer, max(task.term, min_term))
        recipients += announce_term(peer, task, new, term)
        peer.home[TaskStore].update(
            row_id, term=term, slot=None, awaiting_approval=False, revision=0
        )
        review_cost = 0 if new == peer.address else sum_review_cost(peer, task)
        moved_from = task.coordinator or peer.address
        _record_move(peer, task._replace(term=term), new)
        origin = replace(task.origin, review_cost=review_cost, moved_from=moved_from)
        peer.home[TaskStore].update(row_id, lease_ms=0, carried_term=0, cost_limit=0, origin=origin)
        if state == "waiting":
            peer.home[TaskStore].update(
                row_id, result=None, question=None, not_before_ms=0, reason=""
            )
        if task.code.queue is not None:
            queue_id = _open_queue(peer, task, new, opened_queues)
            store.set_code(task, merge_state.detach_from_queue(task.code, queue_id))
        if new != peer.address:
            submissions.mark_submitted(peer, task, new, state)
            artifacts.forget_sent_commits(peer, store.get_by_row_id(row_id))
            continue
        peer.home[TaskStore].update(row_id, coordinator=LOCAL_PEER, pending_commands=())
        for address in peer.home[TaskSyncStore].list_subscribers(row_id):
            peer.home[TaskSyncStore].subscribe(row_id, address)
        coordinator.resume_task(peer, store.get_by_row_id(row_id), state)
        late_reports.continue_attempt(peer, before)
    for task in tasks if new == peer.address else ():
        for command in task.pending_commands:
            current = store.get_by_row_id(task.row_id)
            event = submissions.build_command_event(current, command)
            coordinator.apply_command_event(peer, current, event, peer.address)
    store.promote_due(peer.clock.wall_ms())
    return list(dict.fromkeys(recipients))


def _record_move(peer: LocalPeer, task: Task, new: str) -> None:
    text = (
        "submitted it again" if new == task.coordinator else f"moved it to {peer.short_name(new)}"
    )
    peer.home[EventStore].append(task, "moved", text, peer.clock.wall_ms())


def _leave_succession(peer: LocalPeer, task: Task) -> None:
    # The new term starts from the user's latest commit, which a rebase would set back.
    pending = [command for command in task.pending_commands if command.action != "rebase"]
    origin = replace(task.origin, succession=None)
    peer.home[TaskStore].update(task.row_id, pending_commands=tuple(pending), origin=origin)
    peer.home[TaskSyncStore].set_standbys(task.row_id, ())


def _choose_term(peer: LocalPeer, last_term: int) -> int:
    return start_next_block(last_term, peer.clock.wall_ms() // 1_000)


def _get_checkpoint_state(peer: LocalPeer, task: Task) -> State:
    if task.state == "submitted":
        return peer.home[TaskSyncStore].get_resume_state(task.row_id)
    return derive_resume_state(task)


def derive_resume_state(task: Task | TaskRecord) -> State:
    """Return the state in which a new coordinator continues a task. Landed work lands again."""
    if task.state == "done" and task.code.landed and not task.code.merged:
        return "merging"
    if task.state == "reviewing" and task.code.queue is not None:
        return "merging"  # A reviewer gets only commits that its coordinator has verified.
    if task.state == "needs_input" and task.code.needs_baseline:
        return "merging" if task.result is not None else "waiting"
    return "waiting" if task.state in ("open", "running") else task.state


def announce_term(peer: LocalPeer, task: Task, new: str, term: int) -> list[str]:
    """Tell every peer that may know a task about its new term, and return their addresses."""
    addresses = sorted(_list_informed_peers(peer, task) - {new})
    for address in addresses:
        _send_announcement(peer, address, task, new, term)
    return addresses


def repeat_announcement(peer: LocalPeer, task: Task, worker: str, known_term: int) -> None:
    """Tell a worker that asks for it the current term of one of the user's tasks.

    Args:
        peer: The local peer, which is the submitter.
        task: The task.
        worker: The full address of the peer that asks.
        known_term: The latest term that this peer knows.
    """
    if known_term < task.term and worker in _list_informed_peers(peer, task) - {task.coordinator}:
        _send_announcement(peer, worker, task, task.coordinator or peer.address, task.term)


def _list_informed_peers(peer: LocalPeer, task: Task) -> set[str]:
    """Return the addresses of the other peers that may know a task."""
    members = list_squad_workers(peer, task.options.squad)
    return {
        *peer.home[TaskSyncStore].list_subscribers(task.row_id),
        *(attempt.worker for attempt in peer.home[TaskStore].list_attempts(task)),
        *map(peer.full_address, members),
    } - {"", peer.address}


def _send_announcement(peer: LocalPeer, to: str, task: Task, new: str, term: int) -> None:
    is_member = "@" in peer.short_name(to) or get_authorization(peer).admits(to)
    if is_member:
        event = TaskEvent(task=task.id, term=term, action="move", data={"coordinator": new})
        if task.is_foreign:
            data = {**event.data, "submitter": task.submitter}
            event = replace(event, data=data, succession=task.succession)
        # The highest priority lets it precede the new coordinator's first assignment.
        send_update(peer, to, event, priority=0)


def _open_queue(peer: LocalPeer, task: Task, new: str, opened: set[str]) -> str:
    """Return the ID of a task's merge queue at its new coordinator, creating that if necessary."""
    old_queue = peer.home[MergeQueueStore].get(task.code.queue)
    state = peer.home[MergeQueueStore].find_submitted_state(old_queue.id) or old_queue.state
    queue_id = name_queue(peer.address, new, state.repository, state.target, state.partition)
    if queue_id not in opened:
        opened.add(queue_id)
        if old_queue.coordinator:  # This removes its branch from the user's repository.
            emptied = replace(old_queue.state, root=state.root, tip=state.root)
            peer.home[MergeQueueStore].put(old_queue._replace(state=emptied))
        state = replace(state, id=queue_id, tip=state.root, revision=0, baseline="pending")
        if new == peer.address:
            merge_state.accept_submission(peer, "", state, old_queue.path)
        else:
            submissions.store_own_queue(peer, new, state, old_queue.path)
    return queue_id


def record_announced_term(peer: LocalPeer, task: Task, term: int) -> bool:
    """Note that a standby has taken over one of the user's tasks; return False for other terms."""
    if (
        task.is_foreign
        or term <= task.term
        or not (task.succession and task.succession.find_owner(term))
    ):
        return False
    origin = replace(task.origin, announced_term=max(term, task.origin.announced_term))
    peer.home[TaskStore].update(task.row_id, origin=origin)
    return True


def follow_standby(
    peer: LocalPeer, task: Task, new: str, term: int, succession: Succession
) -> None:
    """Prepare one of the user's tasks for the first record of a standby, inside a transaction."""
    store = peer.home[TaskStore]
    carried_term = kept_work.prepare_for_term(peer, task).carried_term
    if task.is_coordinated_here:  # This home was restored from a backup.
        merge_state.withdraw_commits(peer, task)
    if task.code.queue is not None:
        store.set_code(task, replace(task.code, queue=_open_queue(peer, task, new, set())))
    if all(other.coordinator != new for other in store.list_own_replicas(include_archived=True)):
        peer.home.state.delete(COORDINATOR_EPOCH[new])
    origin = replace(task.origin, succession=succession)
    store.update(task.row_id, coordinator=new, term=term, revision=-1, origin=origin)
    store.update(task.row_id, carried_term=carried_term)
    peer.home[TaskSyncStore].subscribe(task.row_id, new, 0)


def record_resignation(peer: LocalPeer, task: Task, known_term: int) -> None:
    """Note that a task's coordinator does not have it, so that the tick submits it again."""
    if record_announced_term(peer, task, known_term):
        return  # It has stepped down for a standby.
    if not _select_movable(peer, [task]):
        peer.home[TaskStore].update(task.row_id, pending_commands=())
        return
    key = RESIGNED_TERM[task.coordinator]
    peer.home.state.put(key, max(peer.home.state.get(key), min(known_term, _MAX_RESIGNED_TERM), 1))


def check_own_epoch(peer: LocalPeer) -> None:
    """Stop trusting the local tasks' rows if this peer has a new epoch, as after a restore.

    Other peers' tasks go back to their submitters. The user's own tasks get a new term if this peer
    coordinates them, and otherwise their coordinators are asked for the current records.
    """
    state = peer.home.state
    known_epoch = state.get(TASK_EPOCH)
    if known_epoch == state.epoch:
        return
    may_send = get_authorization(peer).may_act
    with peer.home.db.atomic(durable=True):
        if known_epoch is None or may_send:
            state.put(TASK_EPOCH, state.epoch)
        if known_epoch is None:
            return
        for entry in peer.home[StandbyStore].list_all():  # It may have forgotten its own terms.
            peer.home[StandbyStore].delete(entry)
            artifacts.release_items(peer, entry.submission, entry.checkpoint)
        for task in peer.home[TaskStore].list_coordinated_for_others():
            reason = f"{peer.name} was restored or reset, and no longer coordinates it"
            replica.abandon_task(peer, task, task.submitter, task.term, reason)
            if may_send:  # Otherwise the submitter learns of the new epoch from the heartbeat.
                coordinator.send_resignation(peer, task.submitter, task.id, task.term, task.term)
        if not may_send:
            return  # A halted peer does the rest once it is resumed.
        tasks = _select_movable(peer, peer.home[TaskStore].list_own_remote())
        for task in tasks:
            if task.is_replica:  # Its coordinator sends the record again.
                event = TaskEvent(task=task.id, term=task.term, action="sync")
                send_update(peer, task.coordinator, event)
        for task in tasks:
            if task.is_coordinated_here and task.state != "done":
                _fence_own_task(peer, task, _choose_term(peer, task.term))


def _fence_own_task(peer: LocalPeer, task: Task, term: int) -> None:
    """Begin a new term for a task that stays with this peer, and look for a remote attempt."""
    store = peer.home[TaskStore]
    if task.state == "running" and task.assignee != LOCAL_WORKERS:
        reason = f"{peer.name} was restored or reset"
        store.set_outcome(task, "moved")
        store.apply_event(task, "released", peer.clock.wall_ms(), reason=reason, not_before_ms=0)
    elif task.state == "running":
        return  # No other peer has an attempt, and a new term would discard the local one.
    announce_term(peer, task, peer.address, term)
    peer.home[TaskStore].update(task.row_id, term=term)
    late_reports.continue_attempt(peer, task)


def resubmit_lost_tasks(peer: LocalPeer) -> list[str]:
    """Submit tasks again to each coordinator that has lost them, and return report lines."""
    state = peer.home.state
    addresses = {*state.list_suffixes(COORDINATOR_EPOCH), *state.list_suffixes(RESIGNED_TERM)}
    reports = (_resubmit_if_lost(peer, address) for address in sorted(addresses))
    return list(filter(None, reports))


def recall_tasks(peer: LocalPeer, address: str, reason: str) -> list[str]:
    """Take the squad tasks that no standby has taken from a coordinator; return report lines.

    They join any predecessors that have failed over, and otherwise come to the local peer.
    """
    store = peer.home[TaskStore]
    with peer.home.transaction():
        tasks = _list_recallable(peer, address)
        successors = (
            other.coordinator
            for task in tasks
            for other in store.list_dependencies(task)
            if other.coordinator not in ("", address) and _has_remaining_work(other)
        )
        leases.presume_silent(peer, address)
        new = resubmit_tasks(peer, tasks, next(successors, peer.address))
        for task in tasks:
            record_incident(peer, task, "failover", f"took over because {reason}", new)
    return [f"{reason}; {peer.short_name(new)} took over your tasks"] if tasks else []


def _resubmit_if_lost(peer: LocalPeer, address: str) -> str | None:
    """Submit the user's tasks again if their coordinator has a new epoch or has resigned."""
    state = peer.home.state
    neighbour = peer.home.neighbours.all().get(peer.short_name(address))
    known_epoch = state.get(COORDINATOR_EPOCH[address])
    is_reset = neighbour is not None and known_epoch not in (None, neighbour.epoch)
    known_term = state.get(RESIGNED_TERM[address])
    if not is_reset and not known_term:
        return None
    tasks = [
        task
        for task in peer.home[TaskStore].list_own_replicas(include_archived=True)
        if task.coordinator == address
        if not is_unaccepted(task) and task.origin.announced_term <= task.term
    ]
    if not tasks:
        return None
    with peer.home.transaction():
        state.delete(RESIGNED_TERM[address])
        movable = _select_movable(peer, tasks)
        resubmit_tasks(peer, movable, address, known_term)
        state.delete(COORDINATOR_EPOCH[address])
    name = peer.short_name(address)
    return f"{name} no longer had your tasks; they were submitted again" if movable else None


def _select_squad_tasks(peer: LocalPeer, tasks: Sequence[Task]) -> list[Task]:
    """Return the squad tasks, and the others that share a queue, dependency or budget with them."""
    links = {
        task.id: {
            task.id,
            task.code.queue or task.id,
            task.plan if task.plan and task.options.plan_budget else task.id,
            *(other.id for other in peer.home[TaskStore].list_dependencies(task)),
        }
        for task in tasks
    }
    selected = {link for task in tasks if task.options.squad for link in links[task.id]}
    selected = add_linked_ids(selected, links.values())
    return [task for task in tasks if task.id in selected]
