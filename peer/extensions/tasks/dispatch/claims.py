"""Let a user, or an agent in its own session, claim a task instead of leaving it to a worker.

As in `assign`, the coordinator decides who gets a task. If no member of a squad has a free slot,
the members are sent its record. Any of them may claim it, and the first claim to arrive wins. A
claimed task ends when its claimant reports an outcome, or is reassigned like any other task.

A task that an agent's session claimed is released when that session ends (SESS-49).

A session's claim is recorded in the transaction that takes the task, and counts only while the
local peer is still that task's worker. A successor is told about released tasks (SESS-49).
"""

from __future__ import annotations

from collections.abc import Callable

from peer.extensions.sessions.runtime.registry import list_live_sessions
from peer.extensions.sessions.storage.agent_sessions import AgentSessionStore
from peer.extensions.tasks.dispatch import assign
from peer.extensions.tasks.lifecycle import transitions, updates
from peer.extensions.tasks.policy import permissions
from peer.extensions.tasks.policy.provenance import is_approved
from peer.extensions.tasks.policy.workers import accepts_tasks
from peer.extensions.tasks.storage.rows import Task, TaskAttempt
from peer.extensions.tasks.storage.session_tasks import SessionTaskStore
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.storage.sync import TaskSyncStore
from peer.extensions.tasks.wire.task_messages import TaskEvent
from peer.kernel.base.caller import get_agent_name, require_user
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import one_line
from peer.kernel.base.validation import validate_text
from peer.trust.governance.own_secrets import refuse_own_secrets
from peer.trust.governance.squads import list_squad_members
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import ItemHead, Note, build_item

MAX_ADVERTISED_TASKS = 10  # Each one costs a message to every member of the squad.
_SESSION_ENDED = "the agent session that had claimed the task ended"
_MAX_TITLE_CHARS = 200


def claim_task(peer: LocalPeer, prefix: str = "") -> Task:
    """Claim a task for the user to do by hand; another peer's task is requested from that peer.

    Args:
        peer: The local peer.
        prefix: A prefix of the task's ID. By default the most urgent open task is claimed.

    Raises:
        UsageError: The task is running elsewhere, is held by another session, has finished or
            needs a steward's approval.
        HumanNeededError: The caller is an agent, and the task has text from a forge or is one
            that only the user may restart.
    """
    tasks = peer.home[TaskStore]
    task = tasks.get(prefix) if prefix else find_most_urgent(peer)
    permissions.check_can_modify(peer, task)
    if not _can_claim(peer, task):
        raise UsageError(
            f"task {task.id[:8]} comes from a peer that shares no squad with you; "
            "a steward must approve it before you can claim it"
        )
    with peer.home.transaction():
        task = tasks.get_by_row_id(task.row_id)
        if task.origin.forge:  # A session has no sandbox, and all of its user's files and tools.
            require_user(peer.caller, "claim a task with text from a forge")
        if task.state in ("failed", "cancelled") and get_agent_name(peer.caller):
            from peer.extensions.tasks.dispatch import steering  # noqa: PLC0415 - ticks load this module

            steering.check_agent_may_steer(peer, task)  # A worker runs an abandoned task.
        _record_claim(peer, task)
        if (task.state, task.assignee) == ("running", peer.address):
            return task
        if task.is_replica and task.state == "open" and not task.runs_here:
            tasks.set_assignee(task, peer.address)
            event = TaskEvent(task=task.id, term=task.term, action="claim")
            updates.send_update(peer, task.coordinator, event)
        elif not _start_claimed_task(peer, task):
            raise transitions.wrong_state_error(task, "claimed")
    assign.sync_tasks(peer, [task])
    return tasks.get_by_row_id(task.row_id)


def _can_claim(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task may be claimed; an agent task's rules apply, whatever its method."""
    parties = filter(None, (task.submitter, task.coordinator))
    is_within_squad = all(permissions.list_shared_squads(peer, address) for address in parties)
    return is_within_squad or is_approved(peer, task)


def find_most_urgent(
    peer: LocalPeer, is_visible: Callable[[Task], bool] = lambda task: True
) -> Task:
    """Return the most urgent visible task that the caller may claim, or raise NotFoundError."""
    candidates = [
        task
        for task in peer.home[TaskStore].list_by_state(("open",))
        if _can_claim(peer, task) and is_visible(task)
        if not (task.origin.forge and get_agent_name(peer.caller))
    ]
    if not candidates:
        raise NotFoundError("there is no open task to claim; list all tasks with `peer task list`")
    return min(candidates, key=lambda task: (task.priority, task.row_id))


def _start_claimed_task(peer: LocalPeer, task: Task) -> bool:
    """Mark a task as run by the local user, or return False. Call inside a transaction."""
    tasks = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    if task.is_replica:  # The attempt must have been assigned to this peer, and not have started.
        if task.state != "open" or not task.runs_here:
            return False
        peer.home[TaskStore].update(task.row_id, assignee=peer.address)
        tasks.set_replica_state(task, "running", now_ms)
    else:
        # Retrying a task also requeues the tasks that failed because of it.
        if task.state in ("failed", "cancelled") and task.is_own and tasks.retry(task, now_ms):
            task = tasks.get_by_row_id(task.row_id)
        if not tasks.apply_event(
            task, "claimed", now_ms, attempt=task.attempt + 1, assignee=peer.address, reason=""
        ):
            return False
    task = tasks.get_by_row_id(task.row_id)
    tasks.record_attempt(task, TaskAttempt(task.attempt, "", None), now_ms)
    tasks.start_run(task, peer.address, "", None, now_ms)
    return True


def submit_claimed_result(peer: LocalPeer, prefix: str, text: str) -> Task:
    """Finish a task that the local user has claimed.

    Args:
        peer: The local peer.
        prefix: The task's ID or a unique prefix of it.
        text: The result.

    Raises:
        UsageError: The local user has not claimed the task.
    """
    refuse_own_secrets(peer, text, "the result")
    return _end_claimed_task(
        peer, prefix, "", lambda task: transitions.finish_attempt(peer, task, validate_text(text))
    )


def abandon_claimed_task(peer: LocalPeer, prefix: str, reason: str) -> Task:
    """Fail the local user's attempt at a claimed task, so that the task can be retried.

    Args:
        peer: The local peer.
        prefix: The task's ID or a unique prefix of it.
        reason: The explanation, which is stored with the attempt.

    Raises:
        UsageError: The local user has not claimed the task.
    """
    refuse_own_secrets(peer, reason, "the reason")
    reason = one_line(validate_text(reason), 300)
    return _end_claimed_task(
        peer, prefix, reason, lambda task: transitions.fail_attempt(peer, task, reason)
    )


def _end_claimed_task(
    peer: LocalPeer, prefix: str, reason: str, end: Callable[[Task], bool]
) -> Task:
    tasks = peer.home[TaskStore]
    task = peer.home[TaskStore].get(prefix)
    permissions.check_can_modify(peer, task)
    if (task.state, task.assignee) != ("running", peer.address):
        short_id = task.id[:8]
        raise UsageError(
            f"you have not claimed task {short_id}; run `peer task claim {short_id}` first"
        )
    if end(task):
        with peer.home.transaction():
            tasks.end_run(tasks.list_runs(task)[-1].row_id, reason, peer.clock.wall_ms())
            peer.home[SessionTaskStore].delete_claim(task.id)
    assign.sync_tasks(peer, [task])
    return tasks.get_by_row_id(task.row_id)


def release_orphaned_tasks(peer: LocalPeer) -> list[Task]:
    """Requeue the tasks whose claiming session has ended, without counting a failed attempt.

    Another peer's task is declined, so that its coordinator assigns it again. That update is only
    queued. A task that the session had merely requested is released once it is granted.

    Returns:
        The released tasks.
    """
    if not _list_orphaned_tasks(peer):
        return []
    tasks = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    released = []
    with peer.home.transaction():
        for task in _list_orphaned_tasks(peer):
            transitions.release_task(peer, task, _SESSION_ENDED)
            tasks.end_run(tasks.list_runs(task)[-1].row_id, _SESSION_ENDED, now_ms)
            _record_release(peer, task)
            released.append(task)
        tasks.promote_due(now_ms)
    return released


def advertise_tasks(peer: LocalPeer) -> None:
    """Send squad members the records of the tasks that no member is free to run automatically."""
    home = peer.home
    pending = [task for task in home[TaskStore].list_awaiting_dispatch() if task.options.squad]
    busy = {peer.short_name(task.assignee or "") for task in home[TaskStore].list_dispatched()}
    for task in pending[:MAX_ADVERTISED_TASKS]:
        members = list_squad_members(peer, task.options.squad)
        if not (_is_text_only(task) and busy.isdisjoint(members)):  # A busy one will be free soon.
            continue
        subscribers = {peer.address, *home[TaskSyncStore].list_subscribers(task.row_id)}
        newcomers = [
            address
            for address in map(peer.full_address, members)
            if address not in subscribers and assign.can_assign_to(peer, address)
            if accepts_tasks(peer, address, task.submitter)
        ]
        if newcomers and assign.select_assignee(peer, task) is None:
            with home.transaction():
                for address in newcomers:
                    home[TaskSyncStore].subscribe(task.row_id, address)


def _is_text_only(task: Task) -> bool:
    """Return whether a task has no repository, files or check, all of which need a worker."""
    return not (task.options.repo or task.options.files or task.options.check)


def handle_claim(peer: LocalPeer, task: Task, author: str) -> None:
    """Assign an open task to the peer that asks to claim it, or reply that it is unavailable.

    Must be called inside a transaction.

    Args:
        peer: The local peer, which coordinates the task.
        task: The claimed task.
        author: The claimant's full address.
    """
    if task.assignee == author:
        return
    is_eligible = peer.short_name(author) in list_squad_members(peer, task.options.squad)
    is_eligible = is_eligible and peer.full_address(task.options.on or author) == author
    is_eligible = is_eligible and _is_text_only(task) and assign.can_assign_to(peer, author)
    if (
        is_eligible
        and task.state == "open"
        and task.is_unassigned
        and assign.assign_task(peer, task, author)
    ):
        return
    reason = (
        f"{peer.short_name(task.assignee)} has claimed the task"
        if is_eligible and task.assignee
        else "the task is not available now"
    )
    denial = TaskEvent(task=task.id, term=task.term, action="deny", text=reason)
    updates.send_update(peer, author, denial)


def _record_claim(peer: LocalPeer, task: Task) -> None:
    """Record the calling session as a task's holder. Must be called inside a transaction.

    A user who claims a task replaces any session as its holder.

    Raises:
        UsageError: The caller is an agent, and another live session holds the task.
    """
    store = peer.home[SessionTaskStore]
    session_id = peer.caller.session_id
    holder_id = store.list_claims().get(task.id)
    if task.assignee == peer.address and session_id not in (None, holder_id):
        for session in list_live_sessions(peer.home):
            if session.id == holder_id:
                raise UsageError(
                    f"the session {session.name} has claimed task {task.id[:8]}; claim another task"
                )
    if session_id:
        store.put_claim(task.id, session_id)
    else:
        store.delete_claim(task.id)


def _list_orphaned_tasks(peer: LocalPeer) -> list[Task]:
    """Return the running tasks that are held by sessions that have ended."""
    home = peer.home
    claims = home[SessionTaskStore].list_claims()
    if not claims:
        return []
    live_ids = {session.id for session in list_live_sessions(home)}
    return [
        task
        for task in home[TaskStore].list_dispatched()
        if task.assignee == peer.address and task.id in claims and claims[task.id] not in live_ids
    ]


def _record_release(peer: LocalPeer, task: Task) -> None:
    """Delete the claim on an orphaned task, and leave a note for its holder's successor.

    Must be called inside the transaction that releases the task.
    """
    store = peer.home[SessionTaskStore]
    short_id = task.id[:8]
    outcome = f"was queued again; `peer task show {short_id}` shows its state"
    if task.is_replica:
        outcome = f"was returned to {peer.short_name(task.coordinator)}, which coordinates it"
    text = (
        f"Task {short_id} was released, because the previous session here ended without finishing "
        f"it. It {outcome}. Its text begins: {one_line(task.text, _MAX_TITLE_CHARS)}"
    )
    _post_notification(peer, store.list_claims()[task.id], text)
    store.delete_claim(task.id)


def _post_notification(peer: LocalPeer, session_id: int, text: str) -> None:
    """Store a note that waits in the inbox for a session's successor, and never leaves the home."""
    now_ms = peer.clock.wall_ms()
    salt = canonical.encode_base32(peer.entropy.random_bytes(16))
    head = ItemHead(author=peer.address, kind=Note.kind, salt=salt, at=now_ms, auto=True)
    item = build_item(head, Note(text=text))
    peer.home.received.add_direct(item, peer.address, now_ms, is_internal=True)
    peer.home[AgentSessionStore].index_message(item.id, head)
    peer.home[AgentSessionStore].reserve_message(item.id, session_id)
