"""Tasks, and the sessions of their agents."""

from __future__ import annotations

from collections.abc import Iterable

from peer.storage import statistics
from peer.storage.task_options import DEFAULT_TASK_OPTIONS, TaskOptions
from peer.storage.tasks import Task, TaskNote
from soma_protocol.tasks import Event, State
from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_rows


def get_task(owner: HomeOwner, task_id: str) -> Task:
    """A task as it is now; NotFoundError where there is none."""
    return _get_home(owner).tasks.get(task_id)


def list_tasks(owner: HomeOwner, *states: State) -> list[Task]:
    """Its tasks in these states, the newest first."""
    return _get_home(owner).tasks.list_by_state(states)


def count_tasks(owner: HomeOwner) -> dict[str, int]:
    """State → how many tasks are in it."""
    return _get_home(owner).tasks.count_by_state()


def list_running_tasks(owner: HomeOwner) -> list[Task]:
    """What its own workers are at."""
    return _get_home(owner).tasks.list_running()


def list_received_tasks(owner: HomeOwner) -> list[Task]:
    """What it was given and has not ended."""
    return _get_home(owner).tasks.list_received()


def list_dispatched_tasks(owner: HomeOwner) -> list[Task]:
    """What it gave away and others are at."""
    return _get_home(owner).tasks.list_dispatched()


def has_open_task(owner: HomeOwner) -> bool:
    """Whether a task waits for one of its workers."""
    return _get_home(owner).tasks.has_open_task()


def has_unfinished_tasks(owner: HomeOwner) -> bool:
    """Whether a worker has something to stay for."""
    return statistics.has_unfinished_tasks(_get_home(owner).db)


def has_recurring_task(owner: ReadableHome) -> bool:
    """Whether a task comes again and again."""
    return bool(_read_rows(owner, "SELECT 1 FROM task WHERE state = 'scheduled'"))


def list_subtasks(owner: HomeOwner, task: Task) -> list[Task]:
    """The tasks that a task added, oldest first."""
    return _get_home(owner).tasks.list_subtasks(task)


def list_task_ancestry(owner: HomeOwner, task: Task) -> list[Task]:
    """A task, the one that added it, and so on."""
    return _get_home(owner).tasks.list_ancestry(task)


def list_task_notes(owner: HomeOwner, task: Task, *, undelivered: bool = False) -> list[TaskNote]:
    """What was said to a task, oldest first; `untold`: what its agent does not have yet."""
    return _get_home(owner).tasks.list_notes(task, undelivered=undelivered)


def sum_usage(owner: HomeOwner, task: Task | None = None) -> tuple[int, int]:
    """(tokens, millionths of a dollar) that all agents used up, or those of a task and its own."""
    return (
        _get_home(owner).tasks.sum_usage(0)
        if task is None
        else _get_home(owner).tasks.sum_task_usage(task)
    )


def add_task(
    owner: HomeOwner,
    task_id: str,
    text: str,
    now_ms: int,
    options: TaskOptions = DEFAULT_TASK_OPTIONS,
) -> Task:
    """Let it have a task for an agent, whatever its charter says."""
    with _get_home(owner).db.atomic():
        return _get_home(owner).tasks.add(task_id, text, "agent", options, now_ms)


def claim_task(owner: HomeOwner, slot: int, now_ms: int) -> Task | None:
    """The worker of a slot takes the next task; None: there is none."""
    with _get_home(owner).db.atomic():
        return _get_home(owner).tasks.claim(slot, now_ms)


def apply_task_event(
    owner: HomeOwner, task: Task, event: Event, now_ms: int, **columns: object
) -> None:
    """Something happens to a task; `more`: what else of it is different then."""
    with _get_home(owner).db.atomic():
        _get_home(owner).tasks.apply_event(task, event, now_ms, **columns)


def add_task_note(owner: HomeOwner, task: Task, sender: str, text: str, now_ms: int) -> None:
    """Say something to whoever does a task."""
    with _get_home(owner).db.atomic():
        _get_home(owner).tasks.add_note(task, sender, text, now_ms)


def mark_notes_delivered(owner: HomeOwner, notes: Iterable[TaskNote]) -> None:
    """The agent of their task has these."""
    with _get_home(owner).db.atomic():
        _get_home(owner).tasks.mark_notes_delivered(notes)


def start_session(owner: HomeOwner, task: Task, engine: str, now_ms: int) -> int:
    """An agent begins with a task; returns the number of its session."""
    with _get_home(owner).db.atomic():
        return _get_home(owner).tasks.start_session(task, engine, "", None, now_ms)


def set_session_usage(owner: HomeOwner, session_id: int, tokens: int, micro_usd: int) -> None:
    """A session has used up so much in all."""
    with _get_home(owner).db.atomic():
        _get_home(owner).tasks.update_session(session_id, None, tokens, micro_usd)


def submit_result(owner: HomeOwner, task: Task, result: str, metadata_json: str) -> None:
    """The agent of this attempt says what came of it."""
    with _get_home(owner).db.atomic():
        _get_home(owner).tasks.submit_result(task.id, task.attempt, result, metadata_json)


def set_result_metadata(owner: HomeOwner, metadata_json: str) -> None:
    """Every task has made this, in whatever state it is."""
    with _get_home(owner).db.atomic():
        _get_home(owner).db.write("UPDATE task SET made = ?", metadata_json)


def list_dependencies(owner: HomeOwner, task: Task) -> list[Task]:
    """What a task waits for, or waited for, oldest first."""
    return _get_home(owner).tasks.list_dependencies(task)
