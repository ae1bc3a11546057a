"""Tasks, and the sessions of their agents."""

from __future__ import annotations

from collections.abc import Iterable

from peer.storage import statistics
from peer.storage.task_options import USUAL, Options
from peer.storage.tasks import Note, Task
from protocol.tasks import Event, State
from tests.homes._base import Readable, Whose, _home, _read


def task(whose: Whose, id_: str) -> Task:
    """A task as it is now; NotFoundError where there is none."""
    return _home(whose).tasks.get(id_)


def tasks(whose: Whose, *states: State) -> list[Task]:
    """Its tasks in these states, the newest first."""
    return _home(whose).tasks.some(states)


def task_counts(whose: Whose) -> dict[str, int]:
    """State → how many tasks are in it."""
    return _home(whose).tasks.counts()


def running(whose: Whose) -> list[Task]:
    """What its own workers are at."""
    return _home(whose).tasks.running()


def tasks_of_others(whose: Whose) -> list[Task]:
    """What it was given and has not ended."""
    return _home(whose).tasks.of_others()


def tasks_with_others(whose: Whose) -> list[Task]:
    """What it gave away and others are at."""
    return _home(whose).tasks.with_others()


def is_task_open(whose: Whose) -> bool:
    """Whether a task waits for one of its workers."""
    return _home(whose).tasks.is_one_open()


def is_work_left(whose: Whose) -> bool:
    """Whether a worker has something to stay for."""
    return statistics.is_work_left(_home(whose).db)


def has_scheduled(whose: Readable) -> bool:
    """Whether a task comes again and again."""
    return bool(_read(whose, "SELECT 1 FROM task WHERE state = 'scheduled'"))


def added_by(whose: Whose, task: Task) -> list[Task]:
    """The tasks that a task added, oldest first."""
    return _home(whose).tasks.added_by(task)


def causes(whose: Whose, task: Task) -> list[Task]:
    """A task, the one that added it, and so on."""
    return _home(whose).tasks.causes(task)


def task_notes(whose: Whose, task: Task, *, untold: bool = False) -> list[Note]:
    """What was said to a task, oldest first; `untold`: what its agent does not have yet."""
    return _home(whose).tasks.notes(task, untold=untold)


def spent(whose: Whose, on: Task | None = None) -> tuple[int, int]:
    """(tokens, millionths of a dollar) that all agents used up, or those of a task and its own."""
    return _home(whose).tasks.spent(0) if on is None else _home(whose).tasks.spent_on(on)


def add_task(whose: Whose, id_: str, text: str, at: int, options: Options = USUAL) -> Task:
    """Let it have a task for an agent, whatever its charter says."""
    with _home(whose).db.part():
        return _home(whose).tasks.add(id_, text, "agent", options, at)


def claim(whose: Whose, slot: int, at: int) -> Task | None:
    """The worker of a slot takes the next task; None: there is none."""
    with _home(whose).db.part():
        return _home(whose).tasks.claim(slot, at)


def move_task(whose: Whose, task: Task, event: Event, at: int, **more: object) -> None:
    """Something happens to a task; `more`: what else of it is different then."""
    with _home(whose).db.part():
        _home(whose).tasks.move(task, event, at, **more)


def tell_task(whose: Whose, task: Task, sender: str, text: str, at: int) -> None:
    """Say something to whoever does a task."""
    with _home(whose).db.part():
        _home(whose).tasks.tell(task, sender, text, at)


def hear_notes(whose: Whose, notes: Iterable[Note]) -> None:
    """The agent of their task has these."""
    with _home(whose).db.part():
        _home(whose).tasks.told(notes)


def begin_session(whose: Whose, task: Task, engine: str, at: int) -> int:
    """An agent begins with a task; returns the number of its session."""
    with _home(whose).db.part():
        return _home(whose).tasks.begin(task, engine, "", None, at)


def use_up(whose: Whose, session: int, tokens: int, micros: int) -> None:
    """A session has used up so much in all."""
    with _home(whose).db.part():
        _home(whose).tasks.heard(session, None, tokens, micros)


def hand_in(whose: Whose, task: Task, result: str, made: str) -> None:
    """The agent of this attempt says what came of it."""
    with _home(whose).db.part():
        _home(whose).tasks.hand_in(task.id, task.attempt, result, made)


def let_have_made(whose: Whose, made: str) -> None:
    """Every task has made this, in whatever state it is."""
    with _home(whose).db.part():
        _home(whose).db.write("UPDATE task SET made = ?", made)


def awaited_by(whose: Whose, task: Task) -> list[Task]:
    """What a task waits for, or waited for, oldest first."""
    return _home(whose).tasks.before(task)
