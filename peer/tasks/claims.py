"""Tasks that people take, or agents in sessions of their own: no worker does these.

Rules: whoever keeps a task decides who gets it, here as in `team`. What nobody of a squad is free
for, its members are shown once, as attempt 0; each may claim it, and the first that is heard gets
it. What somebody took ends when they say so, or is given to others as any task is.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core.context import Context
from peer.core.text import one_line
from peer.core.validation import validate_text
from peer.governance.approval_requests import compose_automatic
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import assignee, dispatch, permissions, queue
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Item, TaskUpdate
from soma_protocol.messages import TaskOffer as Wanted

_ADVERTISED_KEY_PREFIX = "shown:"  # before the id of a task that a squad can see
MAX_ADVERTISED_TASKS = 10  # at a time: each is a message to every member

# ------------------------------------------------------------------------------- who takes a task


def claim_task(peer: Context, prefix: str = "") -> Task:
    """Do a task oneself, by default the most urgent; its keeper is asked where that is another.

    UsageError where somebody is at it, or it is over.
    """
    tasks = peer.home.tasks
    task = tasks.get(prefix) if prefix else _find_most_urgent(peer)
    permissions.check_can_modify(peer, task)
    if not _can_claim(peer, task):
        raise UsageError(
            f"{task.id[:8]} is a task of {task.options.keeper}, who is in no squad with you; it"
            " cannot be taken without a steward's yes"
        )
    with peer.home.transaction():
        task = tasks.get_by_row_id(task.row_id)
        if (task.state, task.assignee) == ("running", peer.address):
            return task
        if task.state == "open" and task.assignee:
            tasks.set_assignee(task, peer.address)
            assignee.report_to_coordinator(peer, task, "claim", "")
        elif (task.options.keeper and task.is_finished) or not _start_claimed_task(peer, task):
            raise queue.wrong_state_error(task, "claimed")
    queue.flush_task_updates(peer, task)
    return tasks.get_by_row_id(task.row_id)


def _can_claim(peer: Context, task: Task) -> bool:
    """Whatever method a task names, whoever takes it follows its words as an agent does."""
    keeper = task.options.keeper
    return bool(
        not keeper
        or permissions.list_shared_squads(peer, keeper)
        or peer.home.approvals.is_task_approved(task.id)
    )


def _find_most_urgent(peer: Context) -> Task:
    found = [one for one in peer.home.tasks.list_by_state(("open",)) if _can_claim(peer, one)]
    if not found:
        raise NotFoundError("no task waits for somebody; `peer tasks` lists what there is")
    return min(found, key=lambda one: (one.priority, one.row_id))


def _start_claimed_task(peer: Context, task: Task) -> bool:
    """Somebody here is at a task from now on; inside a transaction. False: it is not to be had."""
    tasks = peer.home.tasks
    now = peer.clock.wall_ms()
    if task.state in ("failed", "cancelled") and tasks.retry(task, now):  # with what waits for it
        task = tasks.get_by_row_id(task.row_id)
    mine = {"attempt": task.attempt + 1, "worker": peer.address, "why": ""}
    if not tasks.apply_event(task, "claimed", now, **mine):
        return False
    tasks.start_session(tasks.get_by_row_id(task.row_id), peer.address, "", None, now)
    return True


def submit_claimed_result(peer: Context, prefix: str, text: str) -> Task:
    """What came of a task that somebody here took; UsageError for any other."""
    return _end_claimed_task(
        peer, prefix, "", lambda task: queue.finish_attempt(peer, task, validate_text(text))
    )


def abandon_claimed_task(peer: Context, prefix: str, reason: str) -> Task:
    """Somebody took a task and cannot do it: it is tried again by others, and they are told why."""
    reason = one_line(validate_text(reason), 300)
    return _end_claimed_task(
        peer, prefix, reason, lambda task: queue.fail_attempt(peer, task, reason)
    )


def _end_claimed_task(peer: Context, prefix: str, reason: str, end: Callable[[Task], bool]) -> Task:
    tasks = peer.home.tasks
    task = peer.home.tasks.get(prefix)
    permissions.check_can_modify(peer, task)
    if (task.state, task.assignee) != ("running", peer.address):
        short = task.id[:8]
        raise UsageError(f"{short} is not with you; `peer task take {short}` comes first")
    if end(task):
        with peer.home.transaction():
            tasks.end_session(tasks.list_sessions(task)[-1].row_id, reason, peer.clock.wall_ms())
    queue.flush_task_updates(peer, task)
    return tasks.get_by_row_id(task.row_id)


def handle_claimable_offer(peer: Context, item: Item) -> bool:
    """Somebody shows me a task, or gives me one that was claimed here; inside a transaction.

    False: it is for a worker.
    """
    body = item.body
    keeper = item.head.author
    tasks = peer.home.tasks
    assert isinstance(body, Wanted)
    there = tasks.get_by_key(assignee.build_remote_key(keeper, body.task, 0))
    is_open = there is not None and there.state == "open"
    if is_open and not body.attempt:
        return True
    if there is not None:
        tasks.delete([there])
    is_claimed = there is not None and is_open and there.assignee == peer.address
    if body.attempt and not is_claimed:
        return False
    if not body.attempt and not permissions.list_shared_squads(peer, keeper):
        return True  # nobody else has anything to show me
    id_ = there.id if there else canonical.encode_base32(peer.entropy.random_bytes(16))
    options = TaskOptions(
        keeper=keeper, lease=body.lease, budget=body.budget, tokens=body.tokens or 0
    )
    tasks.add(
        id_,
        body.text,
        body.method,
        options,
        peer.clock.wall_ms(),
        key=assignee.build_remote_key(keeper, body.task, body.attempt),
        priority=item.head.priority,
        cause=item.id,
        assignee=keeper,
    )
    task = tasks.get(id_)
    if body.before:
        tasks.add_note(task, keeper, body.before, peer.clock.wall_ms())
    for text in body.context.values():  # A person reads these among the notes.
        tasks.add_note(task, keeper, text, peer.clock.wall_ms())
    if is_claimed:
        _start_claimed_task(peer, task)
    return True


# ------------------------------------------------------------------------------- who keeps a task


def advertise_tasks(peer: Context) -> None:
    """Let squads see what none of them is free for, and what is no longer to be had."""
    home = peer.home
    others = [one for one in peer.home.tasks.list_awaiting_dispatch() if one.options.squad]
    shown = home.state.list_suffixes(_ADVERTISED_KEY_PREFIX)
    busy = {peer.short_name(one.assignee or "") for one in home.tasks.list_dispatched()}
    new = [
        one
        for one in others[:MAX_ADVERTISED_TASKS]
        if one.id not in shown
        and _is_text_only(one)
        and dispatch.select_assignee(peer, one) is None
        and not busy
        & set(dispatch.list_squad_members(peer, one.options.squad))  # who will be free soon
    ]
    over = set(shown) - {one.id for one in others}
    if not new and not over:
        return
    with home.transaction():
        for one in new:
            home.state.put(_ADVERTISED_KEY_PREFIX + one.id, one.options.squad)
            body = Wanted(task=one.id, method=one.method, text=one.text)
            _notify_squad(peer, one.options.squad, body, one.priority)
        for id_ in over:
            squad = home.state.get_text(_ADVERTISED_KEY_PREFIX + id_) or ""
            task = home.tasks.get(id_) if home.tasks.exists(id_) else None
            who = task.assignee if task else None
            said = f"{peer.short_name(who)} does it" if who else "it is over"
            step = TaskUpdate(task=id_, attempt=0, step="cancelled", text=said)
            _notify_squad(
                peer, squad, step, task.priority if task else 4, who
            )  # it overtakes nothing
            home.state.delete(_ADVERTISED_KEY_PREFIX + id_)


def _is_text_only(task: Task) -> bool:
    """Whether words are all that goes to and fro: files are packed and checked by workers."""
    return not (task.options.repo or task.options.files or task.options.check)


def _notify_squad(
    peer: Context, squad: str, body: Wanted | TaskUpdate, priority: int, excluded: str | None = None
) -> None:
    for name in dispatch.list_squad_members(peer, squad):
        if peer.full_address(name) not in (peer.address, excluded) and dispatch.can_assign_to(
            peer, name
        ):
            item = compose_automatic(peer, body, priority)
            peer.home.sent.add([item], peer.full_address(name), peer.clock.wall_ms())


def handle_claim(peer: Context, task: Task, author: str) -> None:
    """Give a task to whoever claims it, or say who has it; inside a transaction."""
    if task.assignee == author:
        return
    may = peer.short_name(author) in dispatch.list_squad_members(peer, task.options.squad)
    may = may and _is_text_only(task) and dispatch.can_assign_to(peer, author)
    if (
        may
        and task.state == "open"
        and task.assignee == ""
        and dispatch.assign_task(peer, task, author)
    ):
        return
    said = (
        f"{peer.short_name(task.assignee)} does it"
        if may and task.assignee
        else "it is not to be had now"
    )
    step = TaskUpdate(task=task.id, attempt=0, step="cancelled", text=said)
    assignee.send_update(peer, author, step)
