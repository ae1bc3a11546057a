"""Tasks are added, steered and ended: every decision about one, each in a single transaction.

Rules: a task is in the home before anybody is told so. What an earlier attempt brings changes
nothing. Who may ask for what, `rights` says; what happens to a task, `protocol.tasks`.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from peer.core.context import Context
from peer.core.deletion import delete_tree
from peer.core.rows import one_line
from peer.core.untrusted import quote_untrusted
from peer.core.validation import check_utf8, checked_text, checked_topics
from peer.delivery.own_key import check_moved
from peer.storage.paths import make_private_folder
from peer.storage.task_options import USUAL, Options
from peer.storage.tasks import Task
from peer.tasks import rights
from peer.tasks.starting import is_called_by_agent
from protocol import DAY_MS, canonical, tasks
from protocol.errors import HomeError, HumanNeededError, SomaError, UsageError
from protocol.records import replace
from protocol.tasks import AGENT, PLAIN, SHELL, THINK, Event, State

FOLDER = "tasks"  # in the identity's directory: one folder for each task that needs one
MIRRORS = "mirrors"  # Also in the identity's directory: bare git repositories.
FILES = "files"  # below that: what it was given
LOG = "log"  # and what its agent or program said, for people
PACKED = "packed"  # in what a task made: the attachments that go with its result
SKILLS = os.path.join("brain", "skills")
_RESTS_MS_MAX = 7 * DAY_MS  # an engine that names a later time is asked again
NOT_BEGUN: tuple[State, ...] = ("scheduled", "waiting", "open")
cuts_max = 20  # so often may machines be switched off under one task
_KEPT = "worktrees"  # the key of what a person is told
OPEN_STATES: tuple[State, ...] = (*NOT_BEGUN, "running", "review")
# What a person is told who decides about a task in the wrong state.
_IS: dict[State, str] = {
    "waiting": "waits", "open": "has not begun", "running": "is being done", "done": "is done",
    "review": "has a result that waits for you", "failed": "failed", "cancelled": "was stopped",
    "scheduled": "comes again and again",
}  # fmt: skip
_FITS: dict[Event, str] = {
    "cancelled": "there is nothing to stop",
    "accepted": "only a result that waits for you can be accepted",
    "returned": "only a result that waits for you can be returned",
    "retried": "only what failed or was stopped begins again",
    "claimed": "only what nobody is at can be taken",
}


def folder_of(peer: Context, task: str) -> str:
    """Where a task keeps its files; UsageError for a peer in memory, which has no place."""
    if peer.folder is None:
        raise UsageError("a peer in memory has no files")
    return os.path.join(peer.folder, FOLDER, task)


def add(
    peer: Context, text: str, *, method: str = "", options: Options | None = None,
    key: str | None = None, priority: int = 2, after: Sequence[str] = (), files: Sequence[str] = (),
    by: Task | None = None,
) -> Task:  # fmt: skip
    """Keep a task; with a `key` that was used before, the one that is there.

    `method` may be named by the text itself, else an agent does it. `files` are copied. `by` is the
    task whose agent wants it; None: whoever runs this process does (`rights.caller`). Raises
    UsageError for what cannot be meant, HumanNeededError where policy forbids it.
    """
    options, by = options or USUAL, by or rights.caller(peer)
    if by is not None or is_called_by_agent():
        options = replace(options, by_agent=True)
    with peer.home.db.glance():
        check_moved(peer)
    if key is not None:
        check_utf8(key, "the key")
        if (there := peer.home.tasks.of_key(key)) is not None:
            return there
    text, method = _checked(peer, text, method, options, priority)
    if by is not None and not options.engine and is_for_agents(peer, method):
        options = replace(options, engine=by.options.engine)  # others may have more rights
    if options.repo:
        from peer.tasks.user_repository import UserRepository

        options = replace(options, repo=os.path.abspath(options.repo))
        UserRepository(options.repo)  # This raises if tasks cannot run there.
    if after and options.every:
        raise UsageError("what comes again and again waits for no other task; leave out --after")
    earlier = [peer.home.tasks.get(prefix) for prefix in after]
    if by is not None:
        rights.check_predecessors(peer, by, earlier)
    _check_order(method, earlier)
    if files or options.files:
        options = replace(options, files=tuple(files))
    permit = rights.judge(peer, method, text, by, options)
    # What comes again and again asks each time, when it begins.
    held = permit.verdict == "approve" and not options.every
    id_ = canonical.b32(peer.entropy.draw(16))
    now = peer.clock.wall_ms()
    at = first_ms(peer, options.every, now) if options.every else 0
    if by is not None:  # whose agent may wait for it
        priority = min(priority, max(by.priority - 1, 0))
    with _given(peer, id_, files) as names, peer.home.transaction():
        if names != options.files:
            options = replace(options, files=names)
        if key is not None and (there := peer.home.tasks.of_key(key)) is not None:
            return there  # another command was quicker
        rights.check_room(peer, by)
        _check_order(method, [peer.home.tasks.of(one.n) for one in earlier])
        added = peer.home.tasks.add(
            id_, text, method, options, now, key=key, priority=priority, after=earlier,
            not_before=at, held=held, cause=by and by.id,
            depth=by.depth + 1 if by else 0,
        )  # fmt: skip
        if held:
            rights.ask(peer, id_, text, method, permit, options.check)
        return peer.home.tasks.of(added.n) if held else added


def _check_order(method: str, before: Sequence[Task]) -> None:
    """UsageError where a task would wait for ever; a report says what is missing."""
    for one in before:
        if one.state == "scheduled":
            raise UsageError(f"{one.id[:8]} comes again and again; nothing can wait for its end")
        if method != "aggregate" and one.state in ("failed", "cancelled"):
            short = one.id[:8]
            raise UsageError(
                f"{short} {_IS[one.state]}; `peer task retry {short}` begins it again, and then"
                " something can wait for it"
            )


def _checked(
    peer: Context, text: str, method: str, options: Options, priority: int
) -> tuple[str, str]:
    """Text and method of a task; UsageError with what would be right."""
    if not 0 <= priority <= 4:
        raise UsageError(f"a priority is 0 (most urgent) to 4, not {priority}")
    checked_topics(options.labels)
    method = method or tasks.method_of(text)
    if method not in tasks.WITHOUT_TEXT or text:
        text = checked_text(text)
    if method == "sleep" and tasks.seconds_of(text) is None:
        raise UsageError(f"{text[:40]!r} is no time to sleep; write 5 seconds, or 2 minutes")
    if options.for_others:
        from peer.tasks.team import check_others

        check_others(peer, text, method, options)
    elif method not in PLAIN and method not in (*methods(peer), THINK):
        raise UsageError(
            f"no method is called {method[:40]!r}; there are {', '.join(methods(peer))}"
        )
    if not is_for_agents(peer, method) and (options.repo or options.engine or options.model):
        raise UsageError(f"{method} needs no agent; leave out --repo, --engine and --model")
    if options.check and method in PLAIN:
        raise UsageError(f"nothing that {method} does can be checked; leave out --check")
    return text, method


def methods(peer: Context) -> list[str]:
    """How tasks can be done here: built in, by programs of the owner's, and by skills."""
    return [*PLAIN, AGENT, SHELL, *sorted({*peer.settings.methods, *skills(peer)})]


def skills(peer: Context) -> list[str]:
    """The names of the skills that agents of this peer can follow."""
    folder = os.path.join(peer.folder or "", SKILLS)
    if peer.folder is None or not os.path.isdir(folder):
        return []
    built_in = {*PLAIN, AGENT, SHELL, THINK, *peer.settings.methods}
    return sorted(
        name
        for name in os.listdir(folder)
        if name not in built_in
        and tasks.is_name(name)
        and os.path.isfile(os.path.join(folder, name, "SKILL.md"))
    )


def is_thinking(peer: Context) -> bool:
    """Whether a cycle of the brain is not over yet."""
    return any(one.method == THINK for one in peer.home.tasks.some(OPEN_STATES, "think"))


def is_for_agents(peer: Context, method: str) -> bool:
    """Whether an agent does tasks of a method: `agent` itself, and every skill."""
    return method not in (*PLAIN, SHELL, *peer.settings.methods)


def copied(peer: Context, task: str, into: str, files: Sequence[str]) -> tuple[str, ...]:
    """The names of files, once they lie in a folder below the task's; UsageError."""
    folder = os.path.join(folder_of(peer, task), into)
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
def _given(peer: Context, task: str, files: Sequence[str]) -> Iterator[tuple[str, ...]]:
    """The names of files, copied for a new task; they go again where that is not kept."""
    try:
        yield copied(peer, task, FILES, files) if files else ()
    finally:
        if files and not peer.home.tasks.has(task):
            shutil.rmtree(folder_of(peer, task), ignore_errors=True)


def first_ms(peer: Context, every: str, after_ms: int) -> int:
    """When a schedule comes due next, ms; UsageError where it is none."""
    from peer.core.timetable import Timetable, check_cron

    try:
        check_cron(every)
        zone = peer.settings.schedule.zone
        return Timetable(every, zone, "", 0, peer.address).next(after_ms).at_ms
    except ValueError as error:
        raise UsageError(f"--every {every!r}: {error}") from error


def add_due(peer: Context) -> None:
    """Open what was only waiting for its time, and add what comes again and again."""
    now = peer.clock.wall_ms()
    with peer.home.transaction():
        peer.home.tasks.ready(now)
    for one in peer.home.tasks.scheduled():
        if one.not_before <= now or one.since > now:
            _add_next(peer, one, now)


def _add_next(peer: Context, coming: Task, now: int) -> None:
    """Add the next of what comes again and again, unless the last one has not begun yet."""
    tasks, key = peer.home.tasks, f"{coming.id}:{coming.not_before}"
    is_due = coming.not_before <= now and tasks.of_key(key) is None and not tasks.is_next(coming)
    id_, options = canonical.b32(peer.entropy.draw(16)), replace(coming.options, every="")
    paths = [os.path.join(folder_of(peer, coming.id), FILES, name) for name in options.files]
    with _given(peer, id_, paths if is_due else ()), peer.home.transaction():
        if tasks.of(coming.n) != coming:
            return  # another worker was quicker, or it was stopped
        if is_due:
            tasks.add(
                id_, coming.text, coming.method, options, now, key=key, priority=coming.priority,
                cause=coming.id,
            )  # fmt: skip
            for note in tasks.notes(coming):
                tasks.tell(tasks.get(id_), note.sender, note.text, now)
        tasks.reschedule(coming.n, first_ms(peer, coming.options.every, now), now)


def finish(peer: Context, task: Task, result: str, made: str = "{}") -> bool:
    """An attempt came to its end with a result. False: it is over, and changes nothing."""
    event: Event = "handed in" if task.options.review else "done"
    if task.options.question:
        from peer.tasks.answering import answer

        return answer(peer, task, result, made)
    with peer.home.db.part(durable=True):
        now = peer.clock.wall_ms()
        moved = peer.home.tasks.move(task, event, now, result=result, made=made, why="")
        return moved and _report(peer, task, "done", result)


def fail(peer: Context, task: Task, why: str, *, for_good: bool = False) -> bool:
    """An attempt failed; the next one begins after a pause, as long as there are tries."""
    tries, now = task.tries + 1, peer.clock.wall_ms()
    over = for_good or tries >= tasks.tries_max or task.options.keeper
    with peer.home.db.part(durable=True):
        if over:
            moved = peer.home.tasks.move(task, "given up", now, tries=tries, why=why)
            return moved and _report(peer, task, "failed", why)
        at = now + tasks.pause_ms(tries)
        return peer.home.tasks.move(
            task, "failed", now, tries=tries, why=why, not_before=at, result=None
        )


def refuse(peer: Context, task: Task, result: str, made: str, why: str) -> bool:
    """Its check did not accept a result: the agent is told; after all tries a person decides."""
    home, tries, now = peer.home, task.tries + 1, peer.clock.wall_ms()
    more = {"tries": tries, "made": made, "why": one_line(why, 300)}
    with home.transaction():
        if tries >= tasks.tries_max:
            return home.tasks.move(task, "handed in", now, result=result, **more)
        if moved := home.tasks.move(task, "refused", now, result=None, **more):
            home.tasks.tell(task, "", f"Your result was not accepted:\n{quote_untrusted(why)}", now)
        return moved


def let_go(peer: Context, task: Task, why: str, until_ms: int = 0, cuts: int = 0) -> bool:
    """An attempt ended through no fault of its own: it was halted, or its engine rests.

    `cuts`: 1 where it ended with its worker; whatever does that each time lets others go first.
    What it handed in is judged by the next one, where somebody judges it, and else counts no more.
    """
    now = peer.clock.wall_ms()  # once: somebody may set the clock between two looks
    if cuts and task.cuts:
        until_ms = now + tasks.pause_ms(task.cuts)
    until_ms = min(until_ms, now + _RESTS_MS_MAX)
    if task.options.keeper and until_ms > now and not cuts:  # somebody else may begin at once
        with peer.home.db.part(durable=True):
            moved = peer.home.tasks.move(task, "cancelled", now, why=why)
            return moved and _report(peer, task, "declined", why)
    more: dict[str, object] = {"why": why, "not_before": until_ms, "cuts": task.cuts + cuts}
    if not task.options.is_judged:
        more["result"] = None
    elif task.result is not None:
        more["worker"] = None  # it is judged here, whoever did it
    with peer.home.db.part(durable=True):
        return peer.home.tasks.move(task, "let go", now, **more)


def cut_off(peer: Context, task: Task, why: str) -> bool:
    """An attempt ended with its worker; the next one begins, but not for ever."""
    if task.cuts + 1 >= cuts_max:
        return fail(peer, task, f"it was interrupted {cuts_max} times", for_good=True)
    return let_go(peer, task, why, cuts=1)


def _report(peer: Context, task: Task, step: str, text: str) -> bool:
    """Tell who gave me a task how it ended; inside the transaction that ends it."""
    if task.options.keeper:
        from peer.tasks.guests import report  # few tasks are somebody else's

        report(peer, task, step, text)
    return True


def stop(peer: Context, prefix: str, why: str = "") -> Task:
    """Cancel a task, also one that runs: its worker ends the agent. UsageError where it is done."""
    return _decide(peer, prefix, "cancelled", why=why or "stopped")


def accept(peer: Context, prefix: str) -> Task:
    """Take a result that waits for a person."""
    return _decide(peer, prefix, "accepted", why="")


def give_back(peer: Context, prefix: str, why: str) -> Task:
    """A result is not good enough: the same agent goes on, and is told why."""
    note = f"Your result was returned: {checked_text(why)}"
    return _decide(peer, prefix, "returned", note, result=None, made="{}", why=why)


def retry(peer: Context, prefix: str) -> Task:
    """Begin a task again that failed or was stopped, and what failed only because of it."""
    task = peer.home.tasks.get(prefix)
    rights.check_steers(peer, task)
    now, every = peer.clock.wall_ms(), task.options.every
    if task.options.keeper:
        raise UsageError(
            f"{task.id[:8]} is a task of {task.options.keeper}, who can begin it again"
        )
    with peer.home.transaction():
        task = peer.home.tasks.of(task.n)
        _check_order(task.method, peer.home.tasks.before(task))
        if not peer.home.tasks.retry(task, now):
            raise unfit(task, "retried")
        if every:
            peer.home.tasks.reschedule(task.n, first_ms(peer, every, now), now)
    return peer.home.tasks.of(task.n)


def _decide(peer: Context, prefix: str, event: Event, note: str = "", **more: object) -> Task:
    """What a person decides about a task; UsageError where it does not apply to it any more.

    `note` is said to its agent.
    """
    task, now = peer.home.tasks.get(prefix), peer.clock.wall_ms()
    rights.check_steers(peer, task)
    sender = _identify_sender(peer, task) if note else ""
    with peer.home.transaction():
        task = peer.home.tasks.of(task.n)
        if not peer.home.tasks.move(task, event, now, **more):
            raise unfit(task, event)
        if note:
            peer.home.tasks.tell(task, sender, note, now)
        if event == "cancelled":
            _report(peer, task, "declined", f"{peer.name} stopped it")
            if task.worker:
                from peer.tasks.team import tell_worker

                tell_worker(peer, task, "cancelled", "")
    send(peer, task)
    return peer.home.tasks.of(task.n)


def _identify_sender(peer: Context, task: Task) -> str:
    """Return the sender of a note: a task's ID, a connected agent's address, or "" for the user.

    Raises:
        HumanNeededError: A connected agent wants to instruct a task that runs unconfined.
    """
    if parent := rights.caller(peer):
        return parent.id[:8]
    if not is_called_by_agent():
        return ""
    from peer.tasks.confinement import runs_unconfined  # Deferred: few notes come from agents.

    if runs_unconfined(peer, task):
        raise HumanNeededError(
            f"task {task.id[:8]} runs without a sandbox, so only its user may instruct it"
        )
    return peer.address


def send(peer: Context, task: Task) -> None:
    """Let the other peer that a task is with, or comes from, hear now what was decided here."""
    others = {task.worker, task.options.keeper} - {None, "", peer.address}
    if others:
        from peer.tasks.team import send_to  # most tasks are done here

        send_to(peer, [one for one in others if one])


def unfit(task: Task, event: Event) -> UsageError:
    """Why something cannot happen to a task that is in the wrong state."""
    return UsageError(f"{task.id[:8]} {_IS[task.state]}; {_FITS[event]}")


def add_note(peer: Context, prefix: str, text: str) -> Task:
    """Say something to the agent that does a task, now or as soon as one begins.

    Where an agent says it, the note names its task.
    """
    task = peer.home.tasks.get(prefix)
    rights.check_steers(peer, task, tells=True)
    if task.is_over:
        short = task.id[:8]
        mend = f"`peer task retry {short}` begins it again"
        if task.state == "done":
            mend = f"`peer do --after {short} TEXT` goes on from its result"
        raise UsageError(f"{short} {_IS[task.state]}, and nobody hears you; {mend}")
    sender = _identify_sender(peer, task)
    with peer.home.transaction():
        peer.home.tasks.tell(task, sender, checked_text(text), peer.clock.wall_ms())
        if task.worker == peer.address and task.state == "running":
            _report(peer, task, "note", text)  # who took it says something to who wants it
        elif task.worker:
            from peer.tasks.team import tell_worker  # most tasks are done here

            tell_worker(peer, task, "note", text)
            peer.home.tasks.told(peer.home.tasks.notes(task, untold=True))
    send(peer, task)
    return task


def drain(peer: Context, label: str, path: str) -> list[Task]:
    """Cancel what has not begun, of a label where one is named, once a file holds all of it."""
    found = peer.home.tasks.some(NOT_BEGUN, label)
    for one in found:
        rights.check_steers(peer, one)
    data = b"".join(canonical.encode(_saved(one)) + b"\n" for one in found)
    try:
        with open(path, "xb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        raise HomeError(f"{path} cannot be written ({error.strerror}); nothing changed") from error
    with peer.home.transaction():
        now = peer.clock.wall_ms()
        return [one for one in found if peer.home.tasks.move(one, "cancelled", now, why="drained")]


def forget(peer: Context) -> None:
    """Let go of what was over `work.keep_days` ago, as days of this home, with all files of it.

    A task whose work never reached the user's repository is kept, and the user is told.
    """
    day = peer.home.state.days_lived
    with peer.home.transaction():
        peer.home.tasks.note_over(day)
    left = {
        one: _removed(peer, one) for one in peer.home.tasks.old(day - peer.settings.work.keep_days)
    }
    kept = [why for why in left.values() if why]
    with peer.home.transaction():
        now = peer.clock.wall_ms()
        peer.home.tasks.forget(one for one, why in left.items() if not why)
        if kept:
            said = f"{len(kept)} old tasks keep their files: {kept[0]}" if kept[1:] else kept[0]
            mend = "keep what you need of it, and delete that folder"
            peer.home.concerns.renew(_KEPT, "warn", said, mend, now)
        else:
            peer.home.concerns.resolve(_KEPT, now)
    if peer.folder is not None and os.path.isdir(os.path.join(peer.folder, MIRRORS)):
        from peer.tasks.mirror import prune_mirrors  # Most peers never need git.

        prune_mirrors(peer.folder, lambda task_id: os.path.isdir(folder_of(peer, task_id)))


def _removed(peer: Context, task: Task) -> str:
    """Delete the files of a task; why they stay, where they do."""
    if peer.folder is None:
        return ""
    folder = folder_of(peer, task.id)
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


def _saved(task: Task) -> dict[str, object]:
    options = canonical.decode(task.said.encode())
    return {"id": task.id, "text": task.text, "method": task.method, "options": options,
            "priority": task.priority, "added_at": task.added_at}  # fmt: skip
