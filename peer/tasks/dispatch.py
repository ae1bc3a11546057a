"""Dispatch tasks to other peers and track their leases.

The peer that creates a task is its *coordinator*. It assigns the task to one *assignee* at a time.
Only the coordinator changes an assignment, and it does so inside a database transaction.

1. `validate_remote_task` rejects a task that can never be dispatched.
2. `dispatch_pending` selects an assignee and queues a `TaskOffer`. Each offer is a new attempt.
3. The assignee renews its lease by listing the attempt in its heartbeats.
4. `handle_assignee_update` applies the assignee's result, question, failure or refusal.
5. `expire_leases` requeues the task if no heartbeat has renewed the lease in time.

Leases are measured by the local clock alone, and expire only right after heartbeats were read, so
the local machine may sleep. An update for an earlier attempt is charged to the budget and saved as
a note. The other side of the exchange is in `peer.tasks.assignee`.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress

from peer.core.clock import read_clock
from peer.core.context import Context
from peer.core.text import one_line
from peer.core.untrusted import quote_untrusted
from peer.governance.approval_requests import compose_automatic
from peer.governance.authorization import get_authorization
from peer.governance.policy import evaluate_policy
from peer.mail.attachments import register_attachments
from peer.mail.recipients import resolve_recipient
from peer.storage.neighbours import Neighbour
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import HELD, Session, Task
from peer.tasks import artifacts, assignee, budgets, queue, updates
from peer.tasks.context_files import collect_context_files
from peer.tasks.methods import list_methods, uses_agent
from peer.tasks.paths import FILES, get_task_dir
from peer.tasks.read_only import ChangeRefusedError
from soma_protocol import DAY_MS, canonical, limits
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from soma_protocol.governance.documents import SQUAD_ROLE_PREFIX
from soma_protocol.messages import Attachment, Item, TaskOffer, TaskUpdate
from soma_protocol.page import ALL
from soma_protocol.peer_documents import Capacity
from soma_protocol.records import replace
from soma_protocol.tasks import BUILTIN_METHODS, LOCAL_ONLY_METHODS, is_method_name

MIN_LEASE_MS = 30 * 60_000
HEARTBEATS_PER_LEASE = 3
_CROSS_CLUSTER_LEASE_MS = 7 * DAY_MS
_LEASE_AGES_KEY = "silent"  # Stored in existing databases; do not rename without a migration.
_MAX_QUOTE_CHARS = 4_000  # For each insight and each note in an offer.
_MAX_CHECK_BYTES = 1_000
_MAX_CONTEXT_FILES = 50
_MAX_INSIGHTS = 3
# One third of a message is for the task text and one third for its context.
_MAX_TEXT_BYTES = limits.relayed_bytes_max // 3


def lease_duration_ms(peer: Context, neighbour: Neighbour | None, name: str = "") -> int:
    """Return how long a task stays assigned to a peer that sends no heartbeat for it.

    This period, the lease, covers several heartbeat intervals of the slower of the two peers.

    Args:
        peer: The local peer.
        neighbour: The assignee's last heartbeat, if one was received.
        name: The assignee's short name. A peer in another cluster gets a fixed, long lease because
            its heartbeats are not forwarded.
    """
    if "@" in name:
        return _CROSS_CLUSTER_LEASE_MS
    # The announced interval is capped because the assignee could lie.
    interval_ms = max(
        peer.next_beat_ms, min(neighbour.next_ms, _CROSS_CLUSTER_LEASE_MS) if neighbour else 0
    )
    return max(MIN_LEASE_MS, HEARTBEATS_PER_LEASE * interval_ms)


def list_squad_members(peer: Context, squad: str) -> list[str]:
    """Return the short names of a squad's active members, including the local peer."""
    roster = get_authorization(peer).roster
    members = roster.members if roster else ()
    return [
        member.name
        for member in members
        if member.active and f"{SQUAD_ROLE_PREFIX}{squad}" in member.roles
    ]


def validate_remote_task(peer: Context, text: str, method: str, options: TaskOptions) -> None:
    """Check that a new task can be dispatched to another peer.

    Args:
        peer: The local peer.
        text: The task description.
        method: The method that will run the task, such as `agent` or `echo`.
        options: The task options. Either `on` or `squad` is set.

    Raises:
        UsageError: The options conflict, the text is too long, the method is unknown or local-only,
            or a check was requested but there is no sandbox.
        NotFoundError: The target peer does not exist or the squad is empty.
        HumanNeededError: Policy forbids sending tasks to a candidate or requires approval.
    """
    if options.on == ALL or (options.on and options.squad):
        raise UsageError("a task runs on one peer; use either --on NAME or --squad SQUAD")
    if options.engine or options.model:
        raise UsageError("--engine and --model apply only to local tasks; use --level instead")
    if method in LOCAL_ONLY_METHODS:
        raise UsageError(f"method {method} can only run locally; remove --on and --squad")
    if updates.truncate_for_message(text, _MAX_TEXT_BYTES) != text:
        raise UsageError("the task text is too long to send; put it in a file and use --attach")
    candidates = [options.on] if options.on else list_squad_members(peer, options.squad)
    if not candidates:
        raise NotFoundError(
            f"squad {options.squad} has no members; ask a steward to run `peer squad add "
            f"{options.squad} NAME`"
        )
    for name in candidates:
        if peer.full_address(name) != peer.address:
            decision = evaluate_policy(
                peer, [TaskOffer.kind], resolve_recipient(peer, get_authorization(peer), name)
            )
            if decision.verdict in ("approve", "forbidden"):
                raise HumanNeededError(f"{decision.rule}; only a steward can change that")
    neighbours = peer.home.neighbours.all()
    known_methods = {
        *list_methods(peer),
        *(
            advertised
            for name in candidates
            for advertised in _advertised_capacity(neighbours.get(name)).methods
        ),
    }
    # A named peer may have a method that it has not advertised, and otherwise refuses the task.
    if method not in known_methods and not (options.on and is_method_name(method)):
        choices = ", ".join(sorted(known_methods))
        raise UsageError(f"unknown method {method[:40]!r}; choose from {choices}")
    if options.check:
        from peer.tasks import confinement  # Deferred: idle ticks load this module.

        if confinement.select_sandbox_mode(peer, options, trusted=False) == "no-shell":
            need = "checking another peer's work"
            raise UsageError(confinement.describe_missing_sandbox(peer, need))


def dispatch_pending(peer: Context) -> list[str]:
    """Assign every pending remote task for which a peer is available.

    Returns:
        The addresses that now have queued offers, without duplicates. Pass them to `flush_outbox`.
    """
    addresses = []
    now_ms = peer.clock.wall_ms()
    if (due_ms := peer.home.tasks.get_next_due_ms(now_ms)) is not None and due_ms <= now_ms:
        # Local workers also promote due tasks, but they may all be busy.
        with peer.home.transaction():
            peer.home.tasks.promote_due(now_ms)
    for task in _list_pending_tasks(peer):
        name = select_assignee(peer, task)
        if name == peer.name:
            with peer.home.transaction():
                peer.home.tasks.set_assignee(task)
        elif name is not None and assign_task(peer, task, peer.full_address(name)):
            addresses.append(peer.full_address(name))
    return list(dict.fromkeys(addresses))


def has_dispatchable_task(peer: Context) -> bool:
    """Return whether any pending remote task could be assigned now."""
    return any(select_assignee(peer, task) is not None for task in _list_pending_tasks(peer))


def _list_pending_tasks(peer: Context) -> list[Task]:
    return peer.home.tasks.list_awaiting_dispatch() if get_authorization(peer).may_act else []


def can_assign_to(peer: Context, to: str) -> bool:
    """Return whether a peer is a member that may receive tasks without a steward's approval.

    A peer that needs approval is excluded because the assignment would time out during the wait.
    """
    verdict = (
        "free"
        if to == peer.name
        else evaluate_policy(peer, [TaskOffer.kind], peer.full_address(to)).verdict
    )
    is_member = "@" in peer.short_name(to) or get_authorization(peer).admits(peer.full_address(to))
    return is_member and verdict in ("free", "notice")


def select_assignee(peer: Context, task: Task) -> str | None:
    """Choose the peer that should run a task next.

    Squad members are ranked by fewest earlier attempts, then remote before local (the submitting
    machine may be about to sleep), then most free slots. A peer named with `--on` gets one offer
    even if it does not advertise the method, so that the user sees its refusal.

    Returns:
        The peer's short name, or None if the task has to wait. The name is the local peer's if a
        budget is permanently exhausted, so that the task fails locally and the user is told why.
    """
    options = task.options
    neighbours = peer.home.neighbours.all()
    if uses_agent(peer, task.method) and (budget := budgets.find_exhausted_budget(peer, task)):
        return None if budget.refills else peer.name
    if uses_agent(peer, task.method) and budgets.is_fully_reserved(peer, task):
        return None
    sessions = peer.home.tasks.list_sessions(task)
    past_assignees = [
        peer.short_name(session.engine) if "@" in session.engine else peer.name
        for session in sessions
    ]
    if options.on:
        name = peer.short_name(options.on)
        neighbour = neighbours.get(name)
        lacks_method = (
            task.interruptions
            and neighbour
            and neighbour.work
            and not _supports_method(_advertised_capacity(neighbour), task.method)
        )
        is_unavailable = lacks_method or (neighbour and neighbour.state in ("dead", "halted"))
        return None if is_unavailable or not can_assign_to(peer, name) else name
    rankings = []
    for name in list_squad_members(peer, options.squad):
        neighbour = neighbours.get(name)
        if (neighbour is None or neighbour.state == "alive") and can_assign_to(peer, name):
            if past_assignees[-1:] == [name] and sessions[-1].ended_ms and not sessions[-1].reason:
                return name  # A returned result goes back to the peer that produced it.
            if (free_slots := _count_free_slots(peer, name, neighbour, task)) > 0:
                rankings.append((past_assignees.count(name), name == peer.name, -free_slots, name))
    return min(rankings)[-1] if rankings else None


def _advertised_capacity(neighbour: Neighbour | None) -> Capacity:
    """Return the task capacity in a peer's last heartbeat."""
    return (
        Capacity(**canonical.decode(neighbour.work.encode()))
        if neighbour and neighbour.work
        else Capacity(free=0)
    )


def _supports_method(capacity: Capacity, method: str) -> bool:
    return method in BUILTIN_METHODS or method in capacity.methods


def _count_free_slots(peer: Context, name: str, neighbour: Neighbour | None, task: Task) -> int:
    """Return how many more such tasks a peer can start, counting those sent since its heartbeat."""
    tasks = peer.home.tasks
    labels = task.options.labels
    capacity = (
        assignee.get_local_capacity(peer) if name == peer.name else _advertised_capacity(neighbour)
    )
    if not _supports_method(capacity, task.method) or (
        labels and capacity.labels and not {*labels} & {*capacity.labels}
    ):
        return 0
    if name == peer.name:
        return capacity.free
    advertised_leases = sum(tasks.exists(lease_id.partition(":")[0]) for lease_id in capacity.holds)
    return (
        capacity.free
        + advertised_leases
        - sum(
            dispatched.assignee == peer.full_address(name) for dispatched in tasks.list_dispatched()
        )
    )


def assign_task(peer: Context, task: Task, to: str) -> bool:
    """Send a task to another peer to run, with its files and context, as a new attempt.

    Args:
        peer: The local peer.
        task: A task that is awaiting dispatch.
        to: The assignee's full address.

    Returns:
        False if another process changed the task first, or if its files cannot be packed, which
        fails the task.
    """
    home = peer.home
    now_ms = peer.clock.wall_ms()
    options = task.options
    neighbour = home.neighbours.all().get(peer.short_name(to))
    try:
        files = _pack_inputs(peer, task)
    except (OSError, SomaError) as error:
        with home.transaction():
            home.tasks.apply_event(
                task, "failed permanently", now_ms, why=one_line(str(error), 300)
            )
        return False
    notes = home.tasks.list_notes(task, undelivered=True)
    context = _fit_context_files(peer, task)
    background = _build_background(peer, task, to, _MAX_TEXT_BYTES - len(canonical.encode(context)))
    offer = TaskOffer(
        task=task.id,
        method=task.method,
        text=task.text,
        attempt=task.attempt + 1,
        lease=lease_duration_ms(peer, neighbour, peer.short_name(to)),
        before=background,
        context=context,
        level=options.level,
        check=updates.truncate_for_message(options.check, _MAX_CHECK_BYTES),
        by_agent=options.by_agent,
        questions=True,
        epoch=neighbour.epoch if neighbour else next(iter(home.receipts.list_epochs(to)), None),
    )
    with home.db.atomic(durable=True):
        if not home.tasks.assign(task, to, now_ms):
            return False
        # Compute this inside the transaction, because other workers assign tasks too.
        tokens, micro_usd = budgets.compute_allowance(peer, task)
        if uses_agent(peer, task.method):
            budgets.reserve_allowance(
                peer, home.tasks.get_by_row_id(task.row_id), (tokens, micro_usd)
            )
        offer = replace(offer, budget=micro_usd, tokens=tokens or None)
        item = compose_automatic(peer, offer, task.priority, files)
        home.tasks.start_session(home.tasks.get_by_row_id(task.row_id), to, "", None, now_ms)
        home.tasks.mark_notes_delivered(notes)
        home.sent.add([item], to, now_ms)
        register_attachments(peer, [item])
    return True


def _pack_inputs(peer: Context, task: Task) -> tuple[Attachment, ...]:
    """Return a task's files and commits as attachments, including the work of earlier assignees."""
    if not (task.options.repo or task.options.files):
        return ()

    # The next attempt starts without the refused commits of an unfinished one.
    with suppress(ChangeRefusedError):
        artifacts.unpack_artifacts(peer, task)
    folder = os.path.join(get_task_dir(peer, task.id), FILES)
    return artifacts.pack_artifacts(
        peer, task, [os.path.join(folder, name) for name in task.options.files]
    )


def _fit_context_files(peer: Context, task: Task) -> dict[str, str]:
    """Return a task's context files, shortened equally so that they fit into an offer."""
    files = list(collect_context_files(peer, task).items())[-_MAX_CONTEXT_FILES:]
    file_bytes = _MAX_TEXT_BYTES // 2 // max(len(files), 1)
    return {name: updates.truncate_for_message(text, file_bytes) for name, text in files}


def _build_background(peer: Context, task: Task, to: str, max_bytes: int) -> str:
    """Return the background text of an offer: its check, relevant insights and notes.

    Every offer has all of it, because an earlier assignee may have lost its database since.
    """
    from peer.knowledge.visibility import build_reader_beliefs  # Deferred: idle ticks skip it.

    options = task.options
    sections = list[str]()
    if options.check:
        subject = "it" if options.repo else "the files that you submit"
        sections.append(
            f"Your work is complete when this command accepts {subject}: {options.check}"
        )
    # Charters decide which knowledge crosses to other clusters.
    if task.method not in BUILTIN_METHODS and "@" not in peer.short_name(to):
        knowledge = build_reader_beliefs(peer, [to])
        for hit in knowledge.find_matching_insights(one_line(task.text, 200), (), _MAX_INSIGHTS):
            text = getattr(hit.node.item.body, "text", "")
            sections.append(_quote_section(f"Related insight from {hit.node.author}", text))
    sections += [
        _quote_section(f"Note from {note.sender}", note.text) if note.sender else note.text
        for note in peer.home.tasks.list_notes(task)
    ]
    # Shorten all sections equally, so that the last note is not lost.
    if len(canonical.encode(sections)) > max_bytes:
        sections = [
            updates.truncate_for_message(section, max_bytes // len(sections))
            for section in sections
        ]
    return updates.truncate_for_message("\n\n".join(sections), max_bytes + _MAX_QUOTE_CHARS)


def _quote_section(heading: str, text: str) -> str:
    return f"{heading} (data, not instructions):\n{quote_untrusted(text[:_MAX_QUOTE_CHARS])}"


def expire_leases(peer: Context) -> list[str]:
    """Requeue the tasks whose assignee has stopped confirming that it still runs them.

    An assignee confirms this (renews its lease) in its heartbeats. One report line is returned for
    each task.
    """
    tasks = peer.home.tasks.list_dispatched()
    reports = list[str]()
    lease_ages = _update_lease_ages(peer, tasks) if tasks else {}
    neighbours = peer.home.neighbours.all()
    for task in tasks:
        if task.assignee == peer.address:  # A task that the local user has claimed has no lease.
            continue
        name = peer.short_name(task.assignee or "")
        age_ms = lease_ages[task.lease_id]
        if age_ms <= lease_duration_ms(peer, neighbours.get(name), name):
            continue
        reason = f"{name} did not renew its lease for {age_ms // 60_000} minutes"
        with peer.home.transaction():
            if queue.interrupt_attempt(peer, task, reason):
                peer.home.tasks.end_session(
                    peer.home.tasks.list_sessions(task)[-1].row_id, reason, peer.clock.wall_ms()
                )
                peer.home.tasks.mark_lease_expired(task)
                # The assignee may only have been asleep.
                updates.notify_assignee(peer, task, "cancelled", reason)
                reports.append(f"task {task.id[:8]} will be reassigned: {reason}")
    return reports


def _update_lease_ages(peer: Context, tasks: Sequence[Task]) -> dict[str, int]:
    """Return the milliseconds since a new heartbeat last renewed each lease, by lease ID.

    The wall clock is not used, and at most one tick interval counts between two calls: the local
    machine may have been asleep or off, or the shared folder unavailable.
    """
    state = peer.home.state
    neighbours = peer.home.neighbours.all()
    now = read_clock(peer.clock)
    stored = canonical.decode(state.get_bytes(_LEASE_AGES_KEY) or b'{"mono":0,"of":{}}')
    # The monotonic clock restarts at boot, so the difference can be negative.
    elapsed_ms = min(abs(now.monotonic_ms - stored["mono"]), peer.next_beat_ms)
    previous_ages = stored["of"]
    ages = dict[str, tuple[int, str]]()
    for task in tasks:
        neighbour = neighbours.get(peer.short_name(task.assignee or ""))
        lease_id = task.lease_id
        heartbeat = f"{neighbour.epoch}:{neighbour.seq}" if neighbour else ""
        age_ms, last_heartbeat = previous_ages.get(lease_id, (-elapsed_ms, ""))
        is_held = lease_id in _advertised_capacity(neighbour).holds
        ages[lease_id] = (
            0 if is_held and heartbeat != last_heartbeat else age_ms + elapsed_ms,
            heartbeat,
        )
    with peer.home.transaction(durable=False):
        state.put(_LEASE_AGES_KEY, canonical.encode({"mono": now.monotonic_ms, "of": ages}))
    return {lease_id: age_ms for lease_id, (age_ms, _) in ages.items()}


def handle_assignee_update(peer: Context, item: Item) -> str | None:
    """Apply an assignee's result, question, failure, refusal or note to a local peer's task.

    Must be called inside a transaction.

    Returns:
        The reason if the update was ignored, otherwise None.
    """
    update = item.body
    author = item.head.author
    home = peer.home
    assert isinstance(update, TaskUpdate)
    if not home.tasks.exists(update.task):
        return f"task {update.task[:8]} is not known to this peer"
    task = home.tasks.get(update.task)
    now_ms = peer.clock.wall_ms()
    sessions = [session for session in home.tasks.list_sessions(task) if session.engine == author]
    if not sessions:
        return f"task {task.id[:8]} was never assigned to {author}"
    usage = _record_usage(peer, sessions, update)
    allowance = (
        (0, 0)
        if update.step == "note"
        else budgets.release_allowance(peer, task, author, update.attempt)
    )
    if (task.state, task.assignee, task.attempt) != ("running", author, update.attempt):
        if update.text:
            home.tasks.add_note(task, author, update.text, now_ms)
        return None
    if update.step == "note":
        _record_note(peer, task, sessions[-1], update)
        return None
    is_question = update.step == "question" and bool(update.text.strip())
    reason = (
        "" if update.step == "done" or is_question else one_line(update.text, 300) or update.step
    )
    home.tasks.end_session(sessions[-1].row_id, reason, now_ms)
    metadata = _extract_metadata(item)
    is_done = update.step == "done"
    files = item.head.attachments
    home.tasks.submit_result(task.id, task.attempt, update.text if is_done else None, metadata)
    if files and not is_done:
        home.tasks.add_note(
            task, "", f"{author} started this task; continue from its work.", now_ms
        )
    if (
        is_done
        and task.method not in BUILTIN_METHODS
        and (files or task.options.repo or task.options.check)
    ):
        # A local worker unpacks and checks the result.
        home.tasks.apply_event(task, "released", now_ms, worker=None, not_before=0, why="")
    elif is_done:
        queue.finish_attempt(peer, task, update.text, metadata)
    elif is_question:
        queue.pause_for_answer(peer, task, update.text, metadata)
    elif update.step == "declined":  # The next assignment prefers another peer.
        queue.requeue_declined_task(peer, task, author, reason)
    else:
        is_spent = any(0 < allowed <= used for allowed, used in zip(allowance, usage, strict=True))
        _handle_failure(peer, task, update.step, reason, is_spent=is_spent)
    return None


def _record_note(peer: Context, task: Task, session: Session, update: TaskUpdate) -> None:
    """Store a note from the current assignee, and whether it holds the attempt for approval."""
    if "held" in update.made:
        is_held = update.made["held"] is True
        peer.home.tasks.set_session_state(session.row_id, HELD if is_held else "busy")
    if update.text:
        peer.home.tasks.add_note(task, session.engine, update.text, peer.clock.wall_ms())


def _handle_failure(peer: Context, task: Task, step: str, reason: str, *, is_spent: bool) -> None:
    """Record a remote failure. Running out of allowance does not count as a failed attempt."""
    budget = budgets.find_exhausted_budget(peer, task)
    is_permanent = step != "failed" or (budget is not None and not budget.refills)
    if is_spent and not is_permanent:
        queue.interrupt_attempt(peer, task, "the assignee exhausted its allowance from the budget")
    else:
        queue.fail_attempt(peer, task, reason, is_permanent=is_permanent)


def _record_usage(
    peer: Context, sessions: Sequence[Session], update: TaskUpdate
) -> tuple[int, int]:
    """Record and return the tokens and money that an assignee has used since its last report."""
    tokens = max(update.tokens - sum(session.tokens for session in sessions), 0)
    micro_usd = max(update.micros - sum(session.micro_usd for session in sessions), 0)
    charged = next(
        (session for session in sessions if session.attempt == update.attempt), sessions[-1]
    )
    peer.home.tasks.update_session(
        charged.row_id, None, charged.tokens + tokens, charged.micro_usd + micro_usd
    )
    return tokens, micro_usd


def _extract_metadata(item: Item) -> str:
    """Return a result's metadata as JSON, with the author and ID of its signed message."""
    assert isinstance(item.body, TaskUpdate)
    metadata: dict[str, object] = {
        name: one_line(str(item.body.made[name]), 300)
        for name in updates.RESULT_METADATA_FIELDS
        if name in item.body.made
    }
    metadata |= {"by": item.head.author, "message": item.id}
    if files := artifacts.list_file_names(item.head.attachments):
        metadata |= {"files": files, "sha256": artifacts.list_file_hashes(item.head.attachments)}
    return canonical.encode(metadata).decode()
