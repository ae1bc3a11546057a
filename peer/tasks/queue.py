"""Tasks are added, steered and ended: every decision about one, each in a single transaction.

Rules: a task is in the home before anybody is told so. What an earlier attempt brings changes
nothing. Who may ask for what, `rights` says; what happens to a task, `soma_protocol.tasks`.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from peer.core.context import Context
from peer.core.deletion import delete_tree
from peer.core.text import one_line
from peer.core.untrusted import quote_untrusted
from peer.core.validation import check_utf8, validate_text, validate_topics
from peer.delivery.key_state import require_not_exported
from peer.storage.paths import make_private_folder
from peer.storage.task_options import DEFAULT_TASK_OPTIONS, TaskOptions
from peer.storage.tasks import Task
from peer.tasks import permissions
from peer.tasks.launcher import is_called_by_agent
from soma_protocol import DAY_MS, canonical, tasks
from soma_protocol.errors import HomeError, HumanNeededError, SomaError, UsageError
from soma_protocol.records import replace
from soma_protocol.tasks import AGENT, BUILTIN_METHODS, SHELL, THINK, Event, State

TASKS_DIR = "tasks"  # in the identity's directory: one folder for each task that needs one
MIRRORS = "mirrors"  # Also in the identity's directory: bare git repositories.
FILES = "files"  # below that: what it was given
LOG = "log"  # and what its agent or program said, for people
PACKED = "packed"  # in what a task made: the attachments that go with its result
SKILLS = os.path.join("brain", "skills")
_MAX_COOLDOWN_MS = 7 * DAY_MS  # an engine that names a later time is asked again
PENDING_STATES: tuple[State, ...] = ("scheduled", "waiting", "open")
MAX_INTERRUPTIONS = 20  # so often may machines be switched off under one task
_RETAINED_FILES_NOTICE_KEY = "worktrees"  # the key of what a person is told
OPEN_STATES: tuple[State, ...] = (*PENDING_STATES, "running", "review")
# What a person is told who decides about a task in the wrong state.
_STATE_DESCRIPTIONS: dict[State, str] = {
    "waiting": "waits",
    "open": "has not begun",
    "running": "is being done",
    "done": "is done",
    "review": "has a result that waits for you",
    "failed": "failed",
    "cancelled": "was stopped",
    "scheduled": "comes again and again",
}
_EVENT_REQUIREMENTS: dict[Event, str] = {
    "cancelled": "there is nothing to stop",
    "accepted": "only a result that waits for you can be accepted",
    "returned": "only a result that waits for you can be returned",
    "retried": "only what failed or was stopped begins again",
    "claimed": "only what nobody is at can be taken",
}


def get_task_dir(peer: Context, task_id: str) -> str:
    """Where a task keeps its files; UsageError for a peer in memory, which has no place."""
    if peer.folder is None:
        raise UsageError("a peer in memory has no files")
    return os.path.join(peer.folder, TASKS_DIR, task_id)


def add_task(
    peer: Context,
    text: str,
    *,
    method: str = "",
    options: TaskOptions | None = None,
    key: str | None = None,
    priority: int = 2,
    after: Sequence[str] = (),
    files: Sequence[str] = (),
    parent: Task | None = None,
) -> Task:
    """Keep a task; with a `key` that was used before, the one that is there.

    `method` may be named by the text itself, else an agent does it. `files` are copied. `by` is the
    task whose agent wants it; None: whoever runs this process does (`rights.caller`). Raises
    UsageError for what cannot be meant, HumanNeededError where policy forbids it.
    """
    options = options or DEFAULT_TASK_OPTIONS
    parent = parent or permissions.get_calling_task(peer)
    if parent is not None or is_called_by_agent():
        options = replace(options, by_agent=True)
    with peer.home.db.pin_data_version():
        require_not_exported(peer)
    if key is not None:
        check_utf8(key, "the key")
        if (there := peer.home.tasks.get_by_key(key)) is not None:
            return there
    text, method = _validate_task(peer, text, method, options, priority)
    if parent is not None and not options.engine and uses_agent(peer, method):
        options = replace(options, engine=parent.options.engine)  # others may have more rights
    if options.repo:
        from peer.tasks.user_repository import UserRepository

        options = replace(options, repo=os.path.abspath(options.repo))
        UserRepository(options.repo)  # This raises if tasks cannot run there.
    if after and options.every:
        raise UsageError("what comes again and again waits for no other task; leave out --after")
    earlier = [peer.home.tasks.get(prefix) for prefix in after]
    if parent is not None:
        permissions.check_predecessors(peer, parent, earlier)
    _check_dependencies(method, earlier)
    if files or options.files:
        options = replace(options, files=tuple(files))
    permit = permissions.authorize_task(peer, method, text, parent, options)
    # What comes again and again asks each time, when it begins.
    held = permit.verdict == "approve" and not options.every
    id_ = canonical.encode_base32(peer.entropy.random_bytes(16))
    now = peer.clock.wall_ms()
    at = next_occurrence_ms(peer, options.every, now) if options.every else 0
    if parent is not None:  # whose agent may wait for it
        priority = min(priority, max(parent.priority - 1, 0))
    with _stage_input_files(peer, id_, files) as names, peer.home.transaction():
        if names != options.files:
            options = replace(options, files=names)
        if key is not None and (there := peer.home.tasks.get_by_key(key)) is not None:
            return there  # another command was quicker
        permissions.check_brain_task_limit(peer, parent)
        _check_dependencies(method, [peer.home.tasks.get_by_row_id(one.row_id) for one in earlier])
        added = peer.home.tasks.add(
            id_,
            text,
            method,
            options,
            now,
            key=key,
            priority=priority,
            after=earlier,
            not_before_ms=at,
            awaiting_approval=held,
            cause=parent and parent.id,
            depth=parent.depth + 1 if parent else 0,
        )
        if held:
            permissions.request_run_approval(peer, id_, text, method, permit, options.check)
        return peer.home.tasks.get_by_row_id(added.row_id) if held else added


def _check_dependencies(method: str, dependencies: Sequence[Task]) -> None:
    """UsageError where a task would wait for ever; a report says what is missing."""
    for one in dependencies:
        if one.state == "scheduled":
            raise UsageError(f"{one.id[:8]} comes again and again; nothing can wait for its end")
        if method != "aggregate" and one.state in ("failed", "cancelled"):
            short = one.id[:8]
            raise UsageError(
                f"{short} {_STATE_DESCRIPTIONS[one.state]}; `peer task retry {short}` begins it again, and then"
                " something can wait for it"
            )


def _validate_task(
    peer: Context, text: str, method: str, options: TaskOptions, priority: int
) -> tuple[str, str]:
    """Text and method of a task; UsageError with what would be right."""
    if not 0 <= priority <= 4:
        raise UsageError(f"a priority is 0 (most urgent) to 4, not {priority}")
    validate_topics(options.labels)
    method = method or tasks.infer_method(text)
    if method not in tasks.TEXTLESS_METHODS or text:
        text = validate_text(text)
    if method == "sleep" and tasks.parse_sleep_seconds(text) is None:
        raise UsageError(f"{text[:40]!r} is no time to sleep; write 5 seconds, or 2 minutes")
    if options.is_remote:
        from peer.tasks.dispatch import validate_remote_task

        validate_remote_task(peer, text, method, options)
    elif method not in BUILTIN_METHODS and method not in (*list_methods(peer), THINK):
        raise UsageError(
            f"no method is called {method[:40]!r}; there are {', '.join(list_methods(peer))}"
        )
    if not uses_agent(peer, method) and (options.repo or options.engine or options.model):
        raise UsageError(f"{method} needs no agent; leave out --repo, --engine and --model")
    if options.check and method in BUILTIN_METHODS:
        raise UsageError(f"nothing that {method} does can be checked; leave out --check")
    return text, method


def list_methods(peer: Context) -> list[str]:
    """How tasks can be done here: built in, by programs of the owner's, and by skills."""
    return [*BUILTIN_METHODS, AGENT, SHELL, *sorted({*peer.settings.methods, *list_skills(peer)})]


def list_skills(peer: Context) -> list[str]:
    """The names of the skills that agents of this peer can follow."""
    folder = os.path.join(peer.folder or "", SKILLS)
    if peer.folder is None or not os.path.isdir(folder):
        return []
    built_in = {*BUILTIN_METHODS, AGENT, SHELL, THINK, *peer.settings.methods}
    return sorted(
        name
        for name in os.listdir(folder)
        if name not in built_in
        and tasks.is_method_name(name)
        and os.path.isfile(os.path.join(folder, name, "SKILL.md"))
    )


def has_active_brain_cycle(peer: Context) -> bool:
    """Whether a cycle of the brain is not over yet."""
    return any(one.method == THINK for one in peer.home.tasks.list_by_state(OPEN_STATES, "think"))


def uses_agent(peer: Context, method: str) -> bool:
    """Whether an agent does tasks of a method: `agent` itself, and every skill."""
    return method not in (*BUILTIN_METHODS, SHELL, *peer.settings.methods)


def copy_task_files(
    peer: Context, task_id: str, subdirectory: str, files: Sequence[str]
) -> tuple[str, ...]:
    """The names of files, once they lie in a folder below the task's; UsageError."""
    folder = os.path.join(get_task_dir(peer, task_id), subdirectory)
    make_private_folder(folder)
    names: list[str] = []
    for path in files:
        name = os.path.basename(os.path.abspath(path))
        if name in names:
            raise UsageError(f"two files are called {name}; rename one")
        try:
            shutil.copyfile(path, os.path.join(folder, name))
        except OSError as error:
            raise UsageError(f"{path} cannot be read ({error.strerror or error})") from error
        names.append(name)
    return tuple(names)


@contextmanager
def _stage_input_files(
    peer: Context, task_id: str, files: Sequence[str]
) -> Iterator[tuple[str, ...]]:
    """The names of files, copied for a new task; they go again where that is not kept."""
    try:
        yield copy_task_files(peer, task_id, FILES, files) if files else ()
    finally:
        if files and not peer.home.tasks.exists(task_id):
            shutil.rmtree(get_task_dir(peer, task_id), ignore_errors=True)


def next_occurrence_ms(peer: Context, cron: str, after_ms: int) -> int:
    """When a schedule comes due next, ms; UsageError where it is none."""
    from peer.core.schedule import Timetable, check_cron

    try:
        check_cron(cron)
        zone = peer.settings.schedule.zone
        return Timetable(cron, zone, "", 0, peer.address).next_slot(after_ms).at_ms
    except ValueError as error:
        raise UsageError(f"--every {cron!r}: {error}") from error


def enqueue_due_tasks(peer: Context) -> None:
    """Open what was only waiting for its time, and add what comes again and again."""
    now = peer.clock.wall_ms()
    with peer.home.transaction():
        peer.home.tasks.promote_due(now)
    for one in peer.home.tasks.list_recurring():
        if one.not_before_ms <= now or one.since_ms > now:
            _add_occurrence(peer, one, now)


def _add_occurrence(peer: Context, template: Task, now_ms: int) -> None:
    """Add the next of what comes again and again, unless the last one has not begun yet."""
    tasks = peer.home.tasks
    key = f"{template.id}:{template.not_before_ms}"
    is_due = (
        template.not_before_ms <= now_ms
        and tasks.get_by_key(key) is None
        and not tasks.has_queued_occurrence(template)
    )
    id_ = canonical.encode_base32(peer.entropy.random_bytes(16))
    options = replace(template.options, every="")
    paths = [os.path.join(get_task_dir(peer, template.id), FILES, name) for name in options.files]
    with _stage_input_files(peer, id_, paths if is_due else ()), peer.home.transaction():
        if tasks.get_by_row_id(template.row_id) != template:
            return  # another worker was quicker, or it was stopped
        if is_due:
            tasks.add(
                id_,
                template.text,
                template.method,
                options,
                now_ms,
                key=key,
                priority=template.priority,
                cause=template.id,
            )
            for note in tasks.list_notes(template):
                tasks.add_note(tasks.get(id_), note.sender, note.text, now_ms)
        tasks.reschedule(
            template.row_id, next_occurrence_ms(peer, template.options.every, now_ms), now_ms
        )


def finish_attempt(peer: Context, task: Task, result: str, metadata: str = "{}") -> bool:
    """An attempt came to its end with a result. False: it is over, and changes nothing."""
    event: Event = "handed in" if task.options.review else "done"
    if task.options.question:
        from peer.tasks.auto_answer import send_auto_answer

        return send_auto_answer(peer, task, result, metadata)
    with peer.home.db.atomic(durable=True):
        now = peer.clock.wall_ms()
        moved = peer.home.tasks.apply_event(task, event, now, result=result, made=metadata, why="")
        return moved and _notify_coordinator(peer, task, "done", result)


def fail_attempt(peer: Context, task: Task, reason: str, *, is_permanent: bool = False) -> bool:
    """An attempt failed; the next one begins after a pause, as long as there are tries."""
    tries = task.failed_attempts + 1
    now = peer.clock.wall_ms()
    over = is_permanent or tries >= tasks.MAX_ATTEMPTS or task.options.keeper
    with peer.home.db.atomic(durable=True):
        if over:
            moved = peer.home.tasks.apply_event(task, "given up", now, tries=tries, why=reason)
            return moved and _notify_coordinator(peer, task, "failed", reason)
        at = now + tasks.retry_backoff_ms(tries)
        return peer.home.tasks.apply_event(
            task, "failed", now, tries=tries, why=reason, not_before=at, result=None
        )


def reject_result(peer: Context, task: Task, result: str, metadata: str, reason: str) -> bool:
    """Its check did not accept a result: the agent is told; after all tries a person decides."""
    home = peer.home
    tries = task.failed_attempts + 1
    now = peer.clock.wall_ms()
    more = {"tries": tries, "made": metadata, "why": one_line(reason, 300)}
    with home.transaction():
        if tries >= tasks.MAX_ATTEMPTS:
            return home.tasks.apply_event(task, "handed in", now, result=result, **more)
        if moved := home.tasks.apply_event(task, "refused", now, result=None, **more):
            home.tasks.add_note(
                task, "", f"Your result was not accepted:\n{quote_untrusted(reason)}", now
            )
        return moved


def release_task(
    peer: Context, task: Task, reason: str, until_ms: int = 0, interruptions: int = 0
) -> bool:
    """An attempt ended through no fault of its own: it was halted, or its engine rests.

    `cuts`: 1 where it ended with its worker; whatever does that each time lets others go first.
    What it handed in is judged by the next one, where somebody judges it, and else counts no more.
    """
    now = peer.clock.wall_ms()  # once: somebody may set the clock between two looks
    if interruptions and task.interruptions:
        until_ms = now + tasks.retry_backoff_ms(task.interruptions)
    until_ms = min(until_ms, now + _MAX_COOLDOWN_MS)
    if (
        task.options.keeper and until_ms > now and not interruptions
    ):  # somebody else may begin at once
        with peer.home.db.atomic(durable=True):
            moved = peer.home.tasks.apply_event(task, "cancelled", now, why=reason)
            return moved and _notify_coordinator(peer, task, "declined", reason)
    more: dict[str, object] = {
        "why": reason,
        "not_before": until_ms,
        "cuts": task.interruptions + interruptions,
    }
    if not task.options.needs_postprocessing:
        more["result"] = None
    elif task.result is not None:
        more["worker"] = None  # it is judged here, whoever did it
    with peer.home.db.atomic(durable=True):
        return peer.home.tasks.apply_event(task, "let go", now, **more)


def interrupt_attempt(peer: Context, task: Task, reason: str) -> bool:
    """An attempt ended with its worker; the next one begins, but not for ever."""
    if task.interruptions + 1 >= MAX_INTERRUPTIONS:
        return fail_attempt(
            peer, task, f"it was interrupted {MAX_INTERRUPTIONS} times", is_permanent=True
        )
    return release_task(peer, task, reason, interruptions=1)


def _notify_coordinator(peer: Context, task: Task, step: str, text: str) -> bool:
    """Tell who gave me a task how it ended; inside the transaction that ends it."""
    if task.options.keeper:
        from peer.tasks.assignee import report_to_coordinator  # few tasks are somebody else's

        report_to_coordinator(peer, task, step, text)
    return True


def cancel_task(peer: Context, prefix: str, reason: str = "") -> Task:
    """Cancel a task, also one that runs: its worker ends the agent. UsageError where it is done."""
    return _apply_user_event(peer, prefix, "cancelled", why=reason or "stopped")


def accept_result(peer: Context, prefix: str) -> Task:
    """Take a result that waits for a person."""
    return _apply_user_event(peer, prefix, "accepted", why="")


def return_result(peer: Context, prefix: str, reason: str) -> Task:
    """A result is not good enough: the same agent goes on, and is told why."""
    note = f"Your result was returned: {validate_text(reason)}"
    return _apply_user_event(peer, prefix, "returned", note, result=None, made="{}", why=reason)


def retry_task(peer: Context, prefix: str) -> Task:
    """Begin a task again that failed or was stopped, and what failed only because of it."""
    task = peer.home.tasks.get(prefix)
    permissions.check_can_modify(peer, task)
    now = peer.clock.wall_ms()
    every = task.options.every
    if task.options.keeper:
        raise UsageError(
            f"{task.id[:8]} is a task of {task.options.keeper}, who can begin it again"
        )
    with peer.home.transaction():
        task = peer.home.tasks.get_by_row_id(task.row_id)
        _check_dependencies(task.method, peer.home.tasks.list_dependencies(task))
        if not peer.home.tasks.retry(task, now):
            raise wrong_state_error(task, "retried")
        if every:
            peer.home.tasks.reschedule(task.row_id, next_occurrence_ms(peer, every, now), now)
    return peer.home.tasks.get_by_row_id(task.row_id)


def _apply_user_event(
    peer: Context, prefix: str, event: Event, note: str = "", **changes: object
) -> Task:
    """What a person decides about a task; UsageError where it does not apply to it any more.

    `note` is said to its agent.
    """
    task = peer.home.tasks.get(prefix)
    now = peer.clock.wall_ms()
    permissions.check_can_modify(peer, task)
    sender = _identify_sender(peer, task) if note else ""
    with peer.home.transaction():
        task = peer.home.tasks.get_by_row_id(task.row_id)
        if not peer.home.tasks.apply_event(task, event, now, **changes):
            raise wrong_state_error(task, event)
        if note:
            peer.home.tasks.add_note(task, sender, note, now)
        if event == "cancelled":
            _notify_coordinator(peer, task, "declined", f"{peer.name} stopped it")
            if task.assignee:
                from peer.tasks.dispatch import notify_assignee

                notify_assignee(peer, task, "cancelled", "")
    flush_task_updates(peer, task)
    return peer.home.tasks.get_by_row_id(task.row_id)


def _identify_sender(peer: Context, task: Task) -> str:
    """Return the sender of a note: a task's ID, a connected agent's address, or "" for the user.

    Raises:
        HumanNeededError: A connected agent wants to instruct a task that runs unconfined.
    """
    if parent := permissions.get_calling_task(peer):
        return parent.id[:8]
    if not is_called_by_agent():
        return ""
    from peer.tasks.confinement import runs_unconfined  # Deferred: few notes come from agents.

    if runs_unconfined(peer, task):
        raise HumanNeededError(
            f"task {task.id[:8]} runs without a sandbox, so only its user may instruct it"
        )
    return peer.address


def flush_task_updates(peer: Context, task: Task) -> None:
    """Let the other peer that a task is with, or comes from, hear now what was decided here."""
    others = {task.assignee, task.options.keeper} - {None, "", peer.address}
    if others:
        from peer.tasks.dispatch import flush_outbox  # most tasks are done here

        flush_outbox(peer, [one for one in others if one])


def wrong_state_error(task: Task, event: Event) -> UsageError:
    """Why something cannot happen to a task that is in the wrong state."""
    return UsageError(
        f"{task.id[:8]} {_STATE_DESCRIPTIONS[task.state]}; {_EVENT_REQUIREMENTS[event]}"
    )


def add_note(peer: Context, prefix: str, text: str) -> Task:
    """Say something to the agent that does a task, now or as soon as one begins.

    Where an agent says it, the note names its task.
    """
    task = peer.home.tasks.get(prefix)
    permissions.check_can_modify(peer, task, is_note=True)
    if task.is_finished:
        short = task.id[:8]
        mend = f"`peer task retry {short}` begins it again"
        if task.state == "done":
            mend = f"`peer do --after {short} TEXT` goes on from its result"
        raise UsageError(f"{short} {_STATE_DESCRIPTIONS[task.state]}, and nobody hears you; {mend}")
    sender = _identify_sender(peer, task)
    with peer.home.transaction():
        peer.home.tasks.add_note(task, sender, validate_text(text), peer.clock.wall_ms())
        if task.assignee == peer.address and task.state == "running":
            _notify_coordinator(
                peer, task, "note", text
            )  # who took it says something to who wants it
        elif task.assignee:
            from peer.tasks.dispatch import notify_assignee  # most tasks are done here

            notify_assignee(peer, task, "note", text)
            peer.home.tasks.mark_notes_delivered(peer.home.tasks.list_notes(task, undelivered=True))
    flush_task_updates(peer, task)
    return task


def drain_pending_tasks(peer: Context, label: str, path: str) -> list[Task]:
    """Cancel what has not begun, of a label where one is named, once a file holds all of it."""
    found = peer.home.tasks.list_by_state(PENDING_STATES, label)
    for one in found:
        permissions.check_can_modify(peer, one)
    data = b"".join(canonical.encode(_export_task(one)) + b"\n" for one in found)
    try:
        with open(path, "xb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        raise HomeError(f"{path} cannot be written ({error.strerror}); nothing changed") from error
    with peer.home.transaction():
        now = peer.clock.wall_ms()
        return [
            one
            for one in found
            if peer.home.tasks.apply_event(one, "cancelled", now, why="drained")
        ]


def delete_old_tasks(peer: Context) -> None:
    """Let go of what was over `work.keep_days` ago, as days of this home, with all files of it.

    A task whose work never reached the user's repository is kept, and the user is told.
    """
    day = peer.home.state.age_days
    with peer.home.transaction():
        peer.home.tasks.record_finish_day(day)
    left = {
        one: _delete_task_files(peer, one)
        for one in peer.home.tasks.list_prunable(day - peer.settings.work.keep_days)
    }
    kept = [why for why in left.values() if why]
    with peer.home.transaction():
        now = peer.clock.wall_ms()
        peer.home.tasks.delete(one for one, why in left.items() if not why)
        if kept:
            said = f"{len(kept)} old tasks keep their files: {kept[0]}" if kept[1:] else kept[0]
            mend = "keep what you need of it, and delete that folder"
            peer.home.notices.open_or_update(_RETAINED_FILES_NOTICE_KEY, "warn", said, mend, now)
        else:
            peer.home.notices.resolve(_RETAINED_FILES_NOTICE_KEY, now)
    if peer.folder is not None and os.path.isdir(os.path.join(peer.folder, MIRRORS)):
        from peer.tasks.mirror import prune_mirrors  # Most peers never need git.

        prune_mirrors(peer.folder, lambda task_id: os.path.isdir(get_task_dir(peer, task_id)))


def _delete_task_files(peer: Context, task: Task) -> str:
    """Delete the files of a task; why they stay, where they do."""
    if peer.folder is None:
        return ""
    folder = get_task_dir(peer, task.id)
    try:
        if task.options.repo:
            from peer.tasks.workspace import release_workspace

            release_workspace(peer, task)
        delete_tree(folder)
    except SomaError as error:
        return str(error)
    except OSError as error:
        return f"{folder} cannot be deleted ({error.strerror})"
    return ""


def _export_task(task: Task) -> dict[str, object]:
    options = canonical.decode(task.options_json.encode())
    return {
        "id": task.id,
        "text": task.text,
        "method": task.method,
        "options": options,
        "priority": task.priority,
        "added_at": task.added_at,
    }
