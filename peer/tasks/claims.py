"""Let a user, or an agent in its own session, claim a task instead of leaving it to a worker.

As in `dispatch`, the coordinator decides who gets a task. If no member of a squad has a free slot,
the task is advertised to the members once, as attempt 0. Any of them may claim it, and the first
claim to arrive wins. A claimed task ends when its claimant reports an outcome, or is reassigned
like any other task.

A task that an agent's session claimed is released when that session ends (SESS-49).
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core.context import Context
from peer.core.text import one_line
from peer.core.validation import validate_text
from peer.governance.approval_requests import compose_automatic
from peer.sessions.claims import list_orphaned_tasks, record_claim, record_release
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import assignee, dispatch, permissions, queue, updates
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Item, TaskOffer, TaskUpdate

_ADVERTISED_KEY_PREFIX = "shown:"  # A key-value prefix, followed by the task's ID.
MAX_ADVERTISED_TASKS = 10  # Each one costs a message to every member of the squad.
_SESSION_ENDED = "the agent session that had taken the task ended"


def claim_task(peer: Context, prefix: str = "") -> Task:
    """Claim a task for the user to do by hand; another peer's task is requested from that peer.

    Args:
        peer: The local peer.
        prefix: A prefix of the task's ID. By default the most urgent open task is claimed.

    Raises:
        UsageError: The task is running elsewhere, is held by another session, has finished or
            needs a steward's approval.
    """
    tasks = peer.home.tasks
    task = tasks.get(prefix) if prefix else _find_most_urgent(peer)
    permissions.check_can_modify(peer, task)
    if not _can_claim(peer, task):
        raise UsageError(
            f"task {task.id[:8]} belongs to {task.options.coordinator}, which shares no squad with "
            "you; a steward must approve it before you can take it"
        )
    with peer.home.transaction():
        task = tasks.get_by_row_id(task.row_id)
        record_claim(peer, task)
        if (task.state, task.assignee) == ("running", peer.address):
            return task
        if task.state == "open" and task.assignee:
            tasks.set_assignee(task, peer.address)
            updates.report_to_coordinator(peer, task, "claim", "")
        elif (task.options.coordinator and task.is_finished) or not _start_claimed_task(peer, task):
            raise queue.wrong_state_error(task, "claimed")
    updates.flush_task_updates(peer, task)
    return tasks.get_by_row_id(task.row_id)


def _can_claim(peer: Context, task: Task) -> bool:
    """Return whether a task may be claimed; an agent task's rules apply, whatever its method."""
    coordinator = task.options.coordinator
    return bool(
        not coordinator
        or permissions.list_shared_squads(peer, coordinator)
        or peer.home.approvals.is_task_approved(task.id)
    )


def _find_most_urgent(peer: Context) -> Task:
    candidates = [
        task for task in peer.home.tasks.list_by_state(("open",)) if _can_claim(peer, task)
    ]
    if not candidates:
        raise NotFoundError("there is no open task to take; list all tasks with `peer tasks`")
    return min(candidates, key=lambda task: (task.priority, task.row_id))


def _start_claimed_task(peer: Context, task: Task) -> bool:
    """Mark a task as run by the local user, or return False. Call inside a transaction."""
    tasks = peer.home.tasks
    now_ms = peer.clock.wall_ms()
    # Retrying a task also requeues the tasks that failed because of it.
    if task.state in ("failed", "cancelled") and tasks.retry(task, now_ms):
        task = tasks.get_by_row_id(task.row_id)
    changes = {"attempt": task.attempt + 1, "worker": peer.address, "why": ""}
    if not tasks.apply_event(task, "claimed", now_ms, **changes):
        return False
    tasks.start_session(tasks.get_by_row_id(task.row_id), peer.address, "", None, now_ms)
    return True


def submit_claimed_result(peer: Context, prefix: str, text: str) -> Task:
    """Finish a task that the local user has claimed.

    Args:
        peer: The local peer.
        prefix: The task's ID or a unique prefix of it.
        text: The result.

    Raises:
        UsageError: The local user has not claimed the task.
    """
    return _end_claimed_task(
        peer, prefix, "", lambda task: queue.finish_attempt(peer, task, validate_text(text))
    )


def abandon_claimed_task(peer: Context, prefix: str, reason: str) -> Task:
    """Fail the local user's attempt at a claimed task, so that the task can be retried.

    Args:
        peer: The local peer.
        prefix: The task's ID or a unique prefix of it.
        reason: The explanation, which is stored with the attempt.

    Raises:
        UsageError: The local user has not claimed the task.
    """
    reason = one_line(validate_text(reason), 300)
    return _end_claimed_task(
        peer, prefix, reason, lambda task: queue.fail_attempt(peer, task, reason)
    )


def _end_claimed_task(peer: Context, prefix: str, reason: str, end: Callable[[Task], bool]) -> Task:
    tasks = peer.home.tasks
    task = peer.home.tasks.get(prefix)
    permissions.check_can_modify(peer, task)
    if (task.state, task.assignee) != ("running", peer.address):
        short_id = task.id[:8]
        raise UsageError(
            f"you have not taken task {short_id}; run `peer task take {short_id}` first"
        )
    if end(task):
        with peer.home.transaction():
            tasks.end_session(tasks.list_sessions(task)[-1].row_id, reason, peer.clock.wall_ms())
            peer.home.agent_sessions.delete_claim(task.id)
    updates.flush_task_updates(peer, task)
    return tasks.get_by_row_id(task.row_id)


def release_orphaned_tasks(peer: Context) -> list[Task]:
    """Requeue the tasks whose claiming session has ended, without counting a failed attempt.

    Another peer's task is declined, so that its coordinator assigns it again. That update is only
    queued. A task that the session had merely requested is released once it is granted.

    Returns:
        The released tasks.
    """
    if not list_orphaned_tasks(peer):
        return []
    tasks = peer.home.tasks
    now_ms = peer.clock.wall_ms()
    released = []
    with peer.home.transaction():
        for task in list_orphaned_tasks(peer):
            if task.options.coordinator:
                tasks.apply_event(task, "cancelled", now_ms, why=_SESSION_ENDED)
                updates.report_to_coordinator(peer, task, "declined", _SESSION_ENDED)
            else:
                queue.release_task(peer, task, _SESSION_ENDED)
            tasks.end_session(tasks.list_sessions(task)[-1].row_id, _SESSION_ENDED, now_ms)
            record_release(peer, task)
            released.append(task)
        tasks.promote_due(now_ms)
    return released


def handle_claimable_offer(peer: Context, item: Item) -> bool:
    """Handle a task that another peer has opened for anyone to claim.

    The task is stored, or started if this message grants the local peer's earlier claim.

    Must be called inside a transaction.

    Returns:
        False if the offer is an ordinary assignment, which `assignee.accept_offer` must handle.
    """
    offer = item.body
    coordinator = item.head.author
    tasks = peer.home.tasks
    assert isinstance(offer, TaskOffer)
    advertised = tasks.get_by_key(assignee.build_remote_key(coordinator, offer.task, 0))
    is_open = advertised is not None and advertised.state == "open"
    if is_open and not offer.attempt:
        return True
    if advertised is not None:
        tasks.delete([advertised])
    is_claimed = advertised is not None and is_open and advertised.assignee == peer.address
    if offer.attempt and not is_claimed:
        return False
    if not offer.attempt and not permissions.list_shared_squads(peer, coordinator):
        return True  # Advertisements from outside the peer's squads are ignored.
    task_id = (
        advertised.id if advertised else canonical.encode_base32(peer.entropy.random_bytes(16))
    )
    options = TaskOptions(
        coordinator=coordinator, lease=offer.lease, budget=offer.budget, tokens=offer.tokens or 0
    )
    tasks.add(
        task_id,
        offer.text,
        offer.method,
        options,
        peer.clock.wall_ms(),
        key=assignee.build_remote_key(coordinator, offer.task, offer.attempt),
        priority=item.head.priority,
        cause=item.id,
        assignee=coordinator,
    )
    task = tasks.get(task_id)
    if offer.before:
        tasks.add_note(task, coordinator, offer.before, peer.clock.wall_ms())
    for text in offer.context.values():  # A person reads these among the notes.
        tasks.add_note(task, coordinator, text, peer.clock.wall_ms())
    if is_claimed:
        _start_claimed_task(peer, task)
    return True


def advertise_tasks(peer: Context) -> None:
    """Invite squad members to claim the tasks that no member is free to run automatically.

    Invitations that are out of date are withdrawn.
    """
    home = peer.home
    pending = [
        candidate
        for candidate in peer.home.tasks.list_awaiting_dispatch()
        if candidate.options.squad
    ]
    advertised_ids = home.state.list_suffixes(_ADVERTISED_KEY_PREFIX)
    busy = {peer.short_name(candidate.assignee or "") for candidate in home.tasks.list_dispatched()}
    unadvertised = [
        candidate
        for candidate in pending[:MAX_ADVERTISED_TASKS]
        if candidate.id not in advertised_ids
        and _is_text_only(candidate)
        and dispatch.select_assignee(peer, candidate) is None
        and not busy
        # A busy member will be free soon.
        & set(dispatch.list_squad_members(peer, candidate.options.squad))
    ]
    withdrawn_ids = set(advertised_ids) - {candidate.id for candidate in pending}
    if not unadvertised and not withdrawn_ids:
        return
    with home.transaction():
        for candidate in unadvertised:
            home.state.put(_ADVERTISED_KEY_PREFIX + candidate.id, candidate.options.squad)
            offer = TaskOffer(task=candidate.id, method=candidate.method, text=candidate.text)
            _notify_squad(peer, candidate.options.squad, offer, candidate.priority)
        for task_id in withdrawn_ids:
            squad = home.state.get_text(_ADVERTISED_KEY_PREFIX + task_id) or ""
            task = home.tasks.get(task_id) if home.tasks.exists(task_id) else None
            taken_by = task.assignee if task else None
            reason = (
                f"{peer.short_name(taken_by)} has taken the task"
                if taken_by
                else "the task has ended"
            )
            update = TaskUpdate(task=task_id, attempt=0, step="cancelled", text=reason)
            # The withdrawal uses the task's priority, so that it cannot overtake the advertisement.
            _notify_squad(peer, squad, update, task.priority if task else 4, taken_by)
            home.state.delete(_ADVERTISED_KEY_PREFIX + task_id)


def _is_text_only(task: Task) -> bool:
    """Return whether a task has no repository, files or check, all of which need a worker."""
    return not (task.options.repo or task.options.files or task.options.check)


def _notify_squad(
    peer: Context,
    squad: str,
    body: TaskOffer | TaskUpdate,
    priority: int,
    excluded: str | None = None,
) -> None:
    for name in dispatch.list_squad_members(peer, squad):
        if peer.full_address(name) not in (peer.address, excluded) and dispatch.can_assign_to(
            peer, name
        ):
            item = compose_automatic(peer, body, priority)
            peer.home.sent.add([item], peer.full_address(name), peer.clock.wall_ms())


def handle_claim(peer: Context, task: Task, author: str) -> None:
    """Assign an open task to the peer that asks to take it, or reply that it is unavailable.

    Must be called inside a transaction.

    Args:
        peer: The local peer, which coordinates the task.
        task: The claimed task.
        author: The claimant's full address.
    """
    if task.assignee == author:
        return
    is_eligible = peer.short_name(author) in dispatch.list_squad_members(peer, task.options.squad)
    is_eligible = is_eligible and _is_text_only(task) and dispatch.can_assign_to(peer, author)
    if (
        is_eligible
        and task.state == "open"
        and task.assignee == ""
        and dispatch.assign_task(peer, task, author)
    ):
        return
    reason = (
        f"{peer.short_name(task.assignee)} has taken the task"
        if is_eligible and task.assignee
        else "the task is not available now"
    )
    update = TaskUpdate(task=task.id, attempt=0, step="cancelled", text=reason)
    updates.send_update(peer, author, update)
