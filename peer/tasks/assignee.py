"""Tasks of others that I do: each is a task of this home, and who gave it hears what came of it.

Rules: taking one is a transaction with the message that brought it, and so is its end with the one
that tells of it. Who gave it may end it, and nobody else's word counts.
"""

from __future__ import annotations

import os

from peer.core.context import Context
from peer.core.text import one_line
from peer.governance import approval_requests, policy
from peer.governance.approval_requests import compose_automatic
from peer.governance.authorization import get_authorization
from peer.mail.attachments import register_attachments
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import permissions
from peer.tasks.artifacts import RESULT_METADATA_FIELDS, has_commits, list_file_names
from peer.tasks.engine_status import has_available_engine
from peer.tasks.queue import PACKED, get_task_dir, list_methods, uses_agent
from peer.tasks.task_branch import WORKSPACE
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.messages import Attachment, Item, TaskUpdate
from soma_protocol.messages import TaskOffer as Wanted
from soma_protocol.peer_documents import Capacity
from soma_protocol.tasks import BUILTIN_METHODS, LEVELS, LOCAL_ONLY_METHODS, SHELL, Level

_MAX_TEXT_BYTES = 24_000  # as JSON; with the rest of a step that goes over a link, too
CAPACITY_KEY = "work"  # the key of what my heartbeats say of this
_EARLY_CANCELS_KEY_PREFIX = (
    "overtaken:"  # + keeper: its last attempts that were cancelled before they came
)


def build_remote_key(coordinator: str, task: str, attempt: int) -> str:
    """By what a task of somebody else is known here."""
    return f"{coordinator}/{task}:{attempt}"


def accept_offer(peer: Context, item: Item) -> str | None:
    """Take on what somebody wants done; inside a transaction. Returns why not, which is told."""
    from peer.tasks.claims import handle_claimable_offer  # which are built on this

    if handle_claimable_offer(peer, item):
        return None
    body = item.body
    keeper = item.head.author
    now = peer.clock.wall_ms()
    assert isinstance(body, Wanted)
    key = build_remote_key(keeper, body.task, body.attempt)
    if (there := peer.home.tasks.get_by_key(key)) is not None:
        if there.is_finished:  # its keeper went back to an older home, and asks again
            is_done = there.state == "done"
            report_to_coordinator(
                peer, there, "done" if is_done else "declined", there.result or there.reason
            )
        return None
    if body.epoch not in (None, peer.home.state.epoch):  # what is still wanted is given again
        _reply_to_offer(
            peer, keeper, body, "declined", f"{peer.name} has begun anew since this was given"
        )
        return None
    if f"{body.task}:{body.attempt}" in _list_early_cancels(peer, keeper):
        _reply_to_offer(peer, keeper, body, "declined", "")
        return None
    earlier = peer.home.tasks.find_latest_by_key_prefix(
        build_remote_key(keeper, body.task, 0).removesuffix("0")
    )
    earlier = (
        earlier if earlier and permissions.can_resume_remote_task(peer, earlier, body) else None
    )
    id_ = earlier.id if earlier else canonical.encode_base32(peer.entropy.random_bytes(16))
    level: Level = next((one for one in LEVELS if one == body.level), "normal")
    files = item.head.attachments
    repo = os.path.join(get_task_dir(peer, id_), WORKSPACE) if has_commits(files) else ""
    tokens, micros = _total_budgets(peer, keeper, body)
    options = TaskOptions(
        keeper=keeper,
        level=level,
        budget=micros,
        tokens=tokens,
        lease=body.lease,
        repo=repo,
        files=list_file_names(files),
        by_agent=body.by_agent,
        submitter_checks=bool(body.check),
    )
    try:
        if body.method not in list_methods(peer) or body.method in LOCAL_ONLY_METHODS:
            raise UsageError(f"it has no method {body.method[:40]!r} for others")
        permit = permissions.authorize_task(peer, body.method, body.text, None, options)
        if permit.verdict == "approve" and not earlier:  # else it is judged as it begins
            permissions.request_run_approval(peer, id_, body.text, body.method, permit)
            _reply_to_offer(
                peer, keeper, body, "note", f"it waits for a steward's yes: {permit.rule}"
            )
    except (HumanNeededError, UsageError) as error:
        _reply_to_offer(peer, keeper, body, "refused", f"{peer.name} refused: {error}")
        return str(error)
    if earlier:  # in the same folder, and with the same agent
        peer.home.tasks.renew_assignment(earlier, key, item.id, options, now)
    else:
        peer.home.tasks.add(
            id_,
            body.text,
            body.method,
            options,
            now,
            key=key,
            priority=item.head.priority,
            cause=item.id,
            awaiting_approval=permit.verdict == "approve",
        )
    if body.before:
        peer.home.tasks.add_note(peer.home.tasks.get(id_), keeper, body.before, now)
    return None


def _list_early_cancels(peer: Context, coordinator: str) -> list[str]:
    return (peer.home.state.get_text(_EARLY_CANCELS_KEY_PREFIX + coordinator) or "").split()


def _total_budgets(peer: Context, coordinator: str, body: Wanted) -> list[int]:
    """Tokens and money for all attempts here: its keeper names those for this one."""
    last = peer.home.tasks.find_latest_by_key_prefix(f"{coordinator}/{body.task}:")
    spent = peer.home.tasks.sum_task_usage(last) if last else (0, 0)
    both = zip((body.tokens, body.budget), spent, strict=True)
    return [min(more + before, limits.int_abs_max) if more else 0 for more, before in both]


def _reply_to_offer(peer: Context, coordinator: str, body: Wanted, step: str, text: str) -> None:
    send_update(
        peer, coordinator, TaskUpdate(task=body.task, attempt=body.attempt, step=step, text=text)
    )


def handle_coordinator_update(peer: Context, item: Item) -> str | None:
    """Whoever gave me a task says something to it, or ends it; inside a transaction."""
    body = item.body
    keeper = item.head.author
    now = peer.clock.wall_ms()
    assert isinstance(body, TaskUpdate)
    task = peer.home.tasks.get_by_key(build_remote_key(keeper, body.task, body.attempt))
    if task is None:
        if body.step == "cancelled" and body.attempt:  # it may yet come, on an older epoch's page
            last = [*_list_early_cancels(peer, keeper), f"{body.task}:{body.attempt}"]
            peer.home.state.put(
                _EARLY_CANCELS_KEY_PREFIX + keeper, " ".join(last[-limits.held_tasks_max :])
            )
        return f"no task {body.task[:8]} of {keeper} is done here"
    if task.is_finished:
        return None  # which I have said
    if body.step == "cancelled":
        peer.home.tasks.apply_event(task, "cancelled", now, why=body.text or f"{keeper} stopped it")
        if task.options.budget or task.options.tokens:
            report_to_coordinator(peer, task, "declined", "")  # the rest of its share is free again
        elif any(peer.home.tasks.sum_task_usage(task)):
            report_to_coordinator(peer, task, "note", "")  # what it has cost
    elif body.text:
        peer.home.tasks.add_note(task, keeper, body.text, now)
    return None


def report_to_coordinator(peer: Context, task: Task, step: str, text: str) -> None:
    """Tell who gave me a task how it ended; inside the transaction that ends it."""
    task = peer.home.tasks.get_by_row_id(task.row_id)  # by now it may be a later attempt
    made = canonical.decode(task.metadata_json.encode())
    files = tuple(Attachment(**one) for one in made.pop(PACKED, ()))
    id_, _, attempt = task.lease_id.partition(":")
    tokens, micros = peer.home.tasks.sum_task_usage(task)
    send_update(
        peer,
        task.options.keeper,
        TaskUpdate(
            task=id_,
            attempt=int(attempt),
            step=step,
            text=truncate_for_message(text),
            tokens=tokens,
            micros=micros,
            made={
                name: one_line(str(made[name]), 300)
                for name in RESULT_METADATA_FIELDS
                if name in made
            },
        ),
        files=files,
    )


def truncate_for_message(text: str, max_bytes: int = _MAX_TEXT_BYTES) -> str:
    """As much of a text as takes so many bytes in a message, and how much is left out."""
    kept = text
    while kept and (size := len(canonical.encode([kept]))) > max_bytes:
        kept = kept[: len(kept) * max_bytes // size]
    return text if kept == text else f"{kept}\n… {len(text) - len(kept)} characters more"


def send_update(
    peer: Context, to: str, body: TaskUpdate, priority: int = 1, files: tuple[Attachment, ...] = ()
) -> None:
    """Say something about an attempt, once a charter lets it; inside a transaction.

    What is never let go costs a lease, and then somebody else is given the task.
    """
    item = compose_automatic(peer, body, priority, files)
    permit = policy.evaluate_policy(peer, [body.kind], to)
    if permit.verdict != "approve":
        if permit.verdict != "forbidden":
            peer.home.sent.add([item], to, peer.clock.wall_ms())
            register_attachments(peer, [item])
    elif approval_requests.find_refusal_reason(peer, [item]) is None:
        approval_requests.hold_for_approval(peer, item, to, permit)
        register_attachments(peer, [item])


def cancel_unauthorized_tasks(peer: Context) -> None:
    """End what is done for whom stewards halted or took out, with all that came of it.

    A thief obeys neither. Who was halted is told, and can give it again afterwards.
    """
    holds = get_authorization(peer)
    tasks = peer.home.tasks
    for task in tasks.list_received():
        keeper = task.options.keeper
        is_member = holds.admits(keeper)
        if "@" in peer.short_name(keeper) or (is_member and not holds.get_halts_for(keeper)):
            continue
        why = f"{peer.short_name(keeper)} is {'halted' if is_member else 'no member any more'}"
        with peer.home.transaction():
            left = [task]
            while left:
                one = tasks.get_by_row_id(left.pop().row_id)
                left += tasks.list_subtasks(one)
                is_ended = tasks.apply_event(one, "cancelled", peer.clock.wall_ms(), why=why)
                if is_ended and is_member and one.row_id == task.row_id:
                    report_to_coordinator(peer, one, "declined", why)


def record_capacity(peer: Context, *, may_act: bool) -> None:
    """Let my heartbeats say what I hold of others, and how many slots are free; halted, nothing.

    What stewards refused before it began, its keeper is told now.
    """
    tasks = peer.home.tasks
    for one in tasks.list_unreported_denials() if may_act else ():
        with peer.home.transaction():
            report_to_coordinator(peer, one, "refused", one.reason)
            tasks.mark_denial_reported(one)
    said = canonical.encode(wire.dump(get_local_capacity(peer) if may_act else Capacity(free=0)))
    if peer.home.state.get_bytes(CAPACITY_KEY) != said:
        with peer.home.transaction(durable=False):
            peer.home.state.put(CAPACITY_KEY, said)


def get_local_capacity(peer: Context) -> Capacity:
    """What I hold of others, and what more could begin here."""
    tasks = peer.home.tasks
    work = peer.settings.work
    has_agent = has_available_engine(peer)
    can = [
        one
        for one in list_methods(peer)
        if one not in BUILTIN_METHODS
        and (one != SHELL or work.shell == "yes")
        and (has_agent or not uses_agent(peer, one))
    ]
    return Capacity(
        free=max(work.slots - tasks.count_local_active(), 0),
        methods=tuple(can[: limits.held_tasks_max]),
        labels=tuple(work.labels.split()),
        holds=tuple(one.lease_id for one in tasks.list_received()[: limits.held_tasks_max]),
    )
