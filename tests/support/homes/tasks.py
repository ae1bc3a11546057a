"""Read and modify a home's tasks and agent runs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Unpack

from peer.coding.tasks.storage import statistics as task_statistics
from peer.coding.tasks.storage.events import EventStore
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.options import (
    DEFAULT_TASK_OPTIONS,
    USER_ORIGIN,
    TaskOptions,
    TaskOrigin,
)
from peer.coding.tasks.storage.results import TaskResultStore
from peer.coding.tasks.storage.rows import (
    AgentRun,
    ResultMetadata,
    Task,
    TaskAttempt,
    TaskChanges,
    TaskNote,
    encode_column,
)
from peer.coding.tasks.storage.session_tasks import SessionTaskStore
from peer.coding.tasks.storage.standby import StandbyEntry, StandbyStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.transfers import TransferError, TransferStore
from peer.coding.tasks.wire.task_messages import EventRecord
from peer.coding.tasks.wire.tasks import Event, Outcome, State
from peer.home.local_peer import LocalPeer
from peer.home.storage.usage import RunUsage
from soma_protocol.records import replace
from tests.support.homes import *  # noqa: F403
from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_rows
from tests.support.homes._transfers import *  # noqa: F403


def get_task(owner: HomeOwner, task_id: str) -> Task:
    """Return the current state of a task, or raise `NotFoundError`."""
    return _get_home(owner)[TaskStore].get(task_id)


def list_tasks(owner: HomeOwner, *states: State) -> list[Task]:
    """Return the tasks in these states, newest first."""
    return _get_home(owner)[TaskStore].list_by_state(states)


def count_tasks(owner: HomeOwner) -> dict[str, int]:
    """Count the tasks in each state."""
    return _get_home(owner)[TaskStore].count_by_state()


def list_running_tasks(owner: HomeOwner) -> list[Task]:
    """Return the tasks that are running in local workers."""
    return _get_home(owner)[TaskStore].list_running()


def list_received_tasks(owner: HomeOwner) -> list[Task]:
    """Return the unfinished tasks received from other peers."""
    return _get_home(owner)[TaskStore].list_foreign("")


def list_dispatched_tasks(owner: HomeOwner) -> list[Task]:
    """Return the tasks that are running on other peers."""
    return _get_home(owner)[TaskStore].list_dispatched()


def has_open_task(owner: HomeOwner) -> bool:
    """Return whether any task is ready for a local worker."""
    return _get_home(owner)[TaskStore].has_open_task()


def has_task_work(owner: HomeOwner) -> bool:
    """Return whether a task is active or has data to send or unpack."""
    return task_statistics.has_task_work(_get_home(owner).db)


def has_recurring_task(owner: ReadableHome) -> bool:
    """Return whether any task is recurring."""
    return bool(_read_rows(owner, "SELECT 1 FROM task WHERE state = 'scheduled'"))


def list_subtasks(owner: HomeOwner, task: Task) -> list[Task]:
    """Return the tasks that a task created, oldest first."""
    return _get_home(owner)[TaskStore].list_subtasks(task)


def list_task_notes(owner: HomeOwner, task: Task, *, undelivered: bool = False) -> list[TaskNote]:
    """Return a task's notes, oldest first, optionally only the undelivered ones."""
    return _get_home(owner)[TaskStore].list_notes(task, undelivered=undelivered)


def sum_usage(owner: HomeOwner, task: Task | None = None) -> tuple[int, int]:
    """Return the tokens and micro-USD used by all runs, or by a task and its subtasks."""
    store = _get_home(owner)[TaskStore]
    usage = store.sum_usage(0) if task is None else store.sum_task_usage(task)
    return usage.tokens, usage.spent


def add_task(
    owner: HomeOwner,
    task_id: str,
    text: str,
    now_ms: int,
    options: TaskOptions = DEFAULT_TASK_OPTIONS,
    origin: TaskOrigin = USER_ORIGIN,
) -> Task:
    """Add an agent task, bypassing policy."""
    with _get_home(owner).db.atomic():
        return _get_home(owner)[TaskStore].insert_task(
            task_id, text, "agent", options, now_ms, origin=origin
        )


def add_plan_tasks(owner: HomeOwner, plan: str, after: dict[str, list[str]]) -> dict[str, Task]:
    """Add a plan's agent tasks, given each one's dependencies, and return them by name."""
    tasks: dict[str, Task] = {}
    with _get_home(owner).db.atomic():
        for letter, name in zip("abcdefghijklmnopqrstuvwxyz", after, strict=False):
            tasks[name] = _get_home(owner)[TaskStore].insert_task(
                letter * 26,
                f"Write the {name}.",
                "agent",
                DEFAULT_TASK_OPTIONS,
                0,
                after=[tasks[other] for other in after[name]],
                name=name,
                plan=plan,
            )
    return tasks


def claim_task(owner: HomeOwner, slot: int, now_ms: int) -> Task | None:
    """Start the next open task in a worker slot, or return None."""
    with _get_home(owner).db.atomic():
        return _get_home(owner)[TaskStore].claim(slot, now_ms)


def apply_task_event(
    owner: HomeOwner, task: Task, event: Event, now_ms: int, **changes: Unpack[TaskChanges]
) -> None:
    """Apply an event to a task, and set further columns."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[TaskStore].apply_event(task, event, now_ms, **changes)


def list_latest_task_events(peer: LocalPeer, task_id: str) -> tuple[EventRecord, ...]:
    """Return the events that a task's record holds, oldest first."""
    return peer.home[EventStore].list_latest(get_task(peer, task_id), peer.address)


def add_task_note(owner: HomeOwner, task: Task, sender: str, text: str, now_ms: int) -> None:
    """Add a note to a task."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[TaskStore].add_note(task, sender, text, now_ms)


def mark_notes_delivered(owner: HomeOwner, notes: Iterable[TaskNote]) -> None:
    """Mark notes as delivered to their agent."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[TaskStore].mark_notes_delivered(notes)


def start_run(owner: HomeOwner, task: Task, engine: str, now_ms: int, model: str = "") -> int:
    """Start an agent run for a task, and return its row id."""
    with _get_home(owner).db.atomic():
        return _get_home(owner)[TaskStore].start_run(task, engine, model, None, now_ms)


def list_task_runs(owner: HomeOwner, task: Task) -> list[AgentRun]:
    """Return a task's agent runs, oldest first."""
    return _get_home(owner)[TaskStore].list_runs(task)


def set_run_usage(
    owner: HomeOwner, run_id: int, tokens: int, micro_usd: int, charge: int = 0
) -> None:
    """Set a run's total usage."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[TaskStore].update_run(run_id, None, RunUsage(tokens, micro_usd, charge))


def add_resumable_run(owner: HomeOwner, task: Task, engine: str) -> None:
    """Add an unfinished agent run that has a session."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[TaskStore].start_run(task, engine, "", "session", 0)


def mark_run_free(owner: HomeOwner, run_id: int) -> None:
    """Record that a run's engine has reported a cost of zero."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[TaskStore].mark_run_free(run_id)


def submit_result(owner: HomeOwner, task: Task, result: str, metadata: ResultMetadata) -> None:
    """Submit a result for the task's current attempt."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[TaskStore].submit_result(task.id, task.attempt, result, metadata)


def submit_question(owner: HomeOwner, task: Task, question: str) -> None:
    """Save a question as the agent of a running task would."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[TaskStore].submit_question(task, question)


def set_result_metadata(owner: HomeOwner, metadata: ResultMetadata) -> None:
    """Set the result metadata of every task, in any state."""
    with _get_home(owner).db.atomic():
        _get_home(owner).db.write("UPDATE task SET result_metadata = ?", encode_column(metadata))


def list_dependencies(owner: HomeOwner, task: Task) -> list[Task]:
    """Return the tasks that a task depends on, oldest first."""
    return _get_home(owner)[TaskStore].list_dependencies(task)


def list_attempts(owner: HomeOwner, task: Task) -> list[TaskAttempt]:
    """Return the attempts at a task, oldest first."""
    return _get_home(owner)[TaskStore].list_attempts(task)


def get_merge_queue(owner: HomeOwner, task: Task) -> MergeQueue:
    """Return the merge queue of a task with a repository."""
    return _get_home(owner)[MergeQueueStore].get(task.code.queue)


def update_task_code(owner: HomeOwner, task: Task, **changes: object) -> None:
    """Change fields of a task's `TaskCode`."""
    tasks = _get_home(owner)[TaskStore]
    with _get_home(owner).db.atomic():
        tasks.set_code(task, replace(tasks.get(task.id).code, **changes))


def set_task_options(owner: HomeOwner, task: Task, **changes: object) -> None:
    """Change some of a task's options without validating them."""
    options = replace(get_task(owner, task.id).options, **changes)
    with _get_home(owner).db.atomic():
        _get_home(owner)[TaskStore].update(task.row_id, options=options)


def put_merge_queue(owner: HomeOwner, queue: MergeQueue) -> None:
    """Add or replace a merge queue."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[MergeQueueStore].put(queue)


def set_term(owner: HomeOwner, task: Task, term: int) -> None:
    """Make a task look as if it had been given to a coordinator several times."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[TaskStore].update(task.row_id, term=term)


def set_submitter(owner: HomeOwner, task: Task, submitter: str) -> Task:
    """Make a local task look as if another peer had submitted it here, and return it."""
    home = _get_home(owner)
    with home.transaction():
        home[TaskStore].update(task.row_id, submitter=submitter)
    return home[TaskStore].get(task.id)


def move_to_merge_queue(owner: HomeOwner, task: Task, queue: MergeQueue, coordinator: str) -> None:
    """Put a task into a new copy of a merge queue, as if another peer had coordinated it."""
    home = _get_home(owner)
    state = replace(queue.state, id=queue.id[::-1])
    with home.transaction():
        home[MergeQueueStore].put(queue._replace(coordinator=coordinator, state=state))
        home[TaskStore].set_code(task, replace(task.code, queue=state.id, authors=(coordinator,)))


def record_result(owner: HomeOwner, task: Task, worker: str, outcome: Outcome) -> None:
    """Add the verdict on a task's first attempt to a worker's record."""
    home = _get_home(owner)
    with home.db.atomic():
        home[TaskResultStore].record(task, 1, worker, outcome)


def delete_tasks(owner: HomeOwner, tasks: Iterable[Task]) -> None:
    """Delete finished tasks, as `work.keep_days` does."""
    home = _get_home(owner)
    with home.db.atomic():
        home[TaskStore].delete(tasks)


def list_recorded_outcomes(owner: HomeOwner, task: Task) -> list[Outcome]:
    """Return the outcomes of a task that count for or against its workers."""
    sql = "SELECT outcome FROM task_result WHERE task_id = ? ORDER BY row_id"
    return [outcome for (outcome,) in _get_home(owner).db.read(sql, task.id)]


def update_task(owner: HomeOwner, task: Task, **changes: Unpack[TaskChanges]) -> Task:
    """Set columns of a task, bypassing the state machine, and return the new row."""
    home = _get_home(owner)
    with home.transaction():
        home[TaskStore].update(task.row_id, **changes)
    return home[TaskStore].get(task.id)


def has_task(owner: HomeOwner, task_id: str) -> bool:
    """Return whether a task is known."""
    return _get_home(owner)[TaskStore].exists(task_id)


def list_own_replicas(owner: HomeOwner) -> list[Task]:
    """Return the user's tasks that other peers coordinate."""
    return _get_home(owner)[TaskStore].list_own_replicas()


def list_standby_entries(owner: HomeOwner) -> list[StandbyEntry]:
    """Return the tasks for which the peer is a standby."""
    return _get_home(owner)[StandbyStore].list_all()


def add_dependencies(owner: HomeOwner, task: Task, predecessors: list[Task]) -> None:
    """Make a task depend on others."""
    home = _get_home(owner)
    with home.db.atomic(durable=False):
        home[TaskStore].add_dependencies(task, predecessors)


def end_backoff(owner: HomeOwner, task: Task, now_ms: int) -> None:
    """Let a postponed task start at once."""
    home = _get_home(owner)
    with home.db.atomic(durable=False):
        home[TaskStore].update(task.row_id, not_before_ms=0)
        home[TaskStore].promote_due(now_ms)


def list_awaiting_dispatch(owner: HomeOwner) -> list[Task]:
    """Return the tasks that the next dispatch examines."""
    return _get_home(owner)[TaskStore].list_awaiting_dispatch()


def mark_finished_tasks_seen(owner: HomeOwner) -> int:
    """Record that sessions were shown the ends of their tasks, and count the new ones."""
    home = _get_home(owner)
    with home.transaction():
        finished = home[SessionTaskStore].list_finished_tasks()
        home[SessionTaskStore].mark_tasks_seen({task.id: task.cause for task in finished})
    return len(finished)


def fail_transfer(owner: HomeOwner, task: Task, reason: str) -> None:
    """Record that the files of a task's latest attempt were refused."""
    with _get_home(owner).db.atomic():
        _get_home(owner)[TransferStore].set_error(task.id, TransferError(task.attempt, reason))


def list_agent_tasks(owner: HomeOwner, name: str) -> list[Task]:
    """Return the tasks that an agent has added, newest first."""
    return _get_home(owner)[TaskStore].list_by_agent(name)


def has_active_task(owner: HomeOwner) -> bool:
    """Return whether a task would keep the machine awake."""
    return _get_home(owner)[TaskStore].has_active_task()
