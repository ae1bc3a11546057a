"""Accept tasks from other peers and track them: the assignee's side of `dispatch`.

A received task is stored like a local one, with its coordinator's address in its options.
It is added in the same transaction as the message that offered it, and ends in the same transaction
that queues the report. Only its coordinator can cancel it remotely.
"""

from __future__ import annotations

import os

from peer.core.context import Context
from peer.governance.authorization import get_authorization
from peer.storage.task_options import TaskOptions
from peer.tasks import permissions
from peer.tasks.artifacts import has_commits, list_file_names
from peer.tasks.engine_status import has_available_engine
from peer.tasks.methods import list_methods, uses_agent
from peer.tasks.paths import WORKSPACE, get_task_dir
from peer.tasks.updates import report_to_coordinator, send_update
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.messages import Item, TaskOffer, TaskUpdate
from soma_protocol.peer_documents import Capacity
from soma_protocol.tasks import BUILTIN_METHODS, LEVELS, LOCAL_ONLY_METHODS, SHELL, Level

CAPACITY_KEY = "work"  # The stored `Capacity` that heartbeats advertise.
_EARLY_CANCELS_KEY_PREFIX = (
    "overtaken:"  # Followed by a coordinator: cancellations that preceded their offer.
)


def build_remote_key(coordinator: str, task: str, attempt: int) -> str:
    """Return the local idempotency key of a task that another peer assigned.

    Args:
        coordinator: The full address of the peer that owns the task.
        task: The task's ID on that peer.
        attempt: The attempt number, or 0 for a task that is only advertised.
    """
    return f"{coordinator}/{task}:{attempt}"


def accept_offer(peer: Context, item: Item) -> str | None:
    """Queue a task that another peer asks the local peer to run, or reply with a refusal.

    Must be called inside a transaction.

    Returns:
        The reason if permissions refused the task, otherwise None.
    """
    offer = item.body
    coordinator = item.head.author
    now_ms = peer.clock.wall_ms()
    assert isinstance(offer, TaskOffer)
    key = build_remote_key(coordinator, offer.task, offer.attempt)
    if (existing := peer.home.tasks.get_by_key(key)) is not None:
        if existing.is_finished:  # The coordinator restored a backup and is asking again.
            is_done = existing.state == "done"
            report_to_coordinator(
                peer,
                existing,
                "done" if is_done else "declined",
                existing.result or existing.reason,
            )
        return None
    # The coordinator will offer it again if necessary.
    if offer.epoch not in (None, peer.home.state.epoch):
        _reply_to_offer(
            peer,
            coordinator,
            offer,
            "declined",
            f"{peer.name} was restored or reset (a new epoch) after this task was assigned",
        )
        return None
    if f"{offer.task}:{offer.attempt}" in _list_early_cancels(peer, coordinator):
        _reply_to_offer(peer, coordinator, offer, "declined", "")
        return None
    previous = peer.home.tasks.find_latest_by_key_prefix(
        build_remote_key(coordinator, offer.task, 0).removesuffix("0")
    )
    previous = (
        previous if previous and permissions.can_resume_remote_task(peer, previous, offer) else None
    )
    task_id = previous.id if previous else canonical.encode_base32(peer.entropy.random_bytes(16))
    options = _build_options(peer, item, offer, task_id)
    try:
        if offer.method not in list_methods(peer) or offer.method in LOCAL_ONLY_METHODS:
            raise UsageError(f"method {offer.method[:40]!r} is not available to other peers")
        decision = permissions.authorize_task(peer, offer.method, offer.text, None, options)
        # A resumed task is authorized when it starts.
        if decision.verdict == "approve" and not previous:
            permissions.request_run_approval(peer, task_id, offer.text, offer.method, decision)
            _reply_to_offer(
                peer,
                coordinator,
                offer,
                "note",
                f"waiting for a steward's approval: {decision.rule}",
                is_held=True,
            )
    except (HumanNeededError, UsageError) as error:
        _reply_to_offer(peer, coordinator, offer, "refused", f"{peer.name} refused: {error}")
        return str(error)
    if previous:  # Reuse the directory and the agent session.
        peer.home.tasks.renew_assignment(previous, key, item.id, options, now_ms)
    else:
        peer.home.tasks.add(
            task_id,
            offer.text,
            offer.method,
            options,
            now_ms,
            key=key,
            priority=item.head.priority,
            cause=item.id,
            awaiting_approval=decision.verdict == "approve",
        )
    if offer.before:
        peer.home.tasks.add_note(peer.home.tasks.get(task_id), coordinator, offer.before, now_ms)
    return None


def _build_options(peer: Context, item: Item, offer: TaskOffer, task_id: str) -> TaskOptions:
    """Return the options for running an offered task locally."""
    coordinator = item.head.author
    level: Level = next((name for name in LEVELS if name == offer.level), "normal")
    files = item.head.attachments
    repo = os.path.join(get_task_dir(peer, task_id), WORKSPACE) if has_commits(files) else ""
    tokens, micro_usd = _total_budgets(peer, coordinator, offer)
    return TaskOptions(
        coordinator=coordinator,
        level=level,
        budget=micro_usd,
        tokens=tokens,
        lease=offer.lease,
        repo=repo,
        files=list_file_names(files),
        by_agent=offer.by_agent,
        submitter_checks=bool(offer.check),
        submitter_answers=offer.questions,
    )


def _list_early_cancels(peer: Context, coordinator: str) -> list[str]:
    return (peer.home.state.get_text(_EARLY_CANCELS_KEY_PREFIX + coordinator) or "").split()


def _total_budgets(peer: Context, coordinator: str, offer: TaskOffer) -> list[int]:
    """Return the token and money limits for all local attempts: the offer's plus earlier usage."""
    previous = peer.home.tasks.find_latest_by_key_prefix(f"{coordinator}/{offer.task}:")
    spent = peer.home.tasks.sum_task_usage(previous) if previous else (0, 0)
    pairs = zip((offer.tokens, offer.budget), spent, strict=True)
    return [
        min(allowance + used, limits.int_abs_max) if allowance else 0 for allowance, used in pairs
    ]


def _reply_to_offer(
    peer: Context,
    coordinator: str,
    offer: TaskOffer,
    step: str,
    text: str,
    *,
    is_held: bool = False,
) -> None:
    made = {"held": True} if is_held else {}
    update = TaskUpdate(task=offer.task, attempt=offer.attempt, step=step, text=text, made=made)
    send_update(peer, coordinator, update)


def handle_coordinator_update(peer: Context, item: Item) -> str | None:
    """Apply a note or cancellation from the peer that assigned a task to the local peer.

    Must be called inside a transaction.

    Returns:
        The reason if the task is unknown, otherwise None.
    """
    update = item.body
    coordinator = item.head.author
    now_ms = peer.clock.wall_ms()
    assert isinstance(update, TaskUpdate)
    task = peer.home.tasks.get_by_key(build_remote_key(coordinator, update.task, update.attempt))
    if task is None:
        # The offer may still arrive on a page of an older epoch.
        if update.step == "cancelled" and update.attempt:
            cancels = [*_list_early_cancels(peer, coordinator), f"{update.task}:{update.attempt}"]
            peer.home.state.put(
                _EARLY_CANCELS_KEY_PREFIX + coordinator, " ".join(cancels[-limits.held_tasks_max :])
            )
        return f"task {update.task[:8]} from {coordinator} is not known to this peer"
    if task.is_finished:
        return None  # The outcome has already been reported.
    if update.step == "cancelled":
        peer.home.tasks.apply_event(
            task, "cancelled", now_ms, why=update.text or f"{coordinator} stopped the task"
        )
        if task.options.budget or task.options.tokens:
            # This releases the rest of the allowance.
            report_to_coordinator(peer, task, "declined", "")
        elif any(peer.home.tasks.sum_task_usage(task)):
            report_to_coordinator(peer, task, "note", "")  # This reports the usage.
    elif update.text:
        peer.home.tasks.add_note(task, coordinator, update.text, now_ms)
    return None


def cancel_unauthorized_tasks(peer: Context) -> None:
    """Cancel the tasks, and their subtasks, that came from a peer now halted or removed.

    A stolen peer would not cancel them itself. A halted coordinator (the assigning peer) is
    notified, so that it can reassign the task later.
    """
    authorization = get_authorization(peer)
    tasks = peer.home.tasks
    for task in tasks.list_received():
        coordinator = task.options.coordinator
        is_member = authorization.admits(coordinator)
        if "@" in peer.short_name(coordinator) or (
            is_member and not authorization.get_halts_for(coordinator)
        ):
            continue
        reason = (
            f"{peer.short_name(coordinator)} is {'halted' if is_member else 'no longer a member'}"
        )
        with peer.home.transaction():
            pending = [task]
            while pending:
                current = tasks.get_by_row_id(pending.pop().row_id)
                pending += tasks.list_subtasks(current)
                is_cancelled = tasks.apply_event(
                    current, "cancelled", peer.clock.wall_ms(), why=reason
                )
                if is_cancelled and is_member and current.row_id == task.row_id:
                    report_to_coordinator(peer, current, "declined", reason)


def record_capacity(peer: Context, *, may_act: bool) -> None:
    """Store how many more tasks this peer can take and which it holds, for its next heartbeat.

    Tasks whose approval a steward denied are reported to the peers that assigned them.

    Args:
        peer: The local peer.
        may_act: False if the peer is halted, in which case it advertises no capacity.
    """
    tasks = peer.home.tasks
    for task in tasks.list_unreported_denials() if may_act else ():
        with peer.home.transaction():
            report_to_coordinator(peer, task, "refused", task.reason)
            tasks.mark_denial_reported(task)
    encoded = canonical.encode(wire.dump(get_local_capacity(peer) if may_act else Capacity(free=0)))
    if peer.home.state.get_bytes(CAPACITY_KEY) != encoded:
        with peer.home.transaction(durable=False):
            peer.home.state.put(CAPACITY_KEY, encoded)


def get_local_capacity(peer: Context) -> Capacity:
    """Return what the local peer tells others about its ability to run tasks.

    That is the number of free workers, its methods and labels, and its leases (the tasks that other
    peers have assigned to it).
    """
    tasks = peer.home.tasks
    work = peer.settings.work
    has_agent = has_available_engine(peer)
    methods = [
        method
        for method in list_methods(peer)
        if method not in BUILTIN_METHODS
        and (method != SHELL or work.shell == "yes")
        and (has_agent or not uses_agent(peer, method))
    ]
    return Capacity(
        free=max(work.slots - tasks.count_local_active(), 0),
        methods=tuple(methods[: limits.held_tasks_max]),
        labels=tuple(work.labels.split()),
        holds=tuple(task.lease_id for task in tasks.list_received()[: limits.held_tasks_max]),
    )
