"""Store the task queue: tasks, their states and their dependencies.

State changes follow `wire.tasks` and use compare-and-swap: a caller whose copy of the task
is stale changes nothing and gets False. Finishing a task and updating its dependents are one
transaction.

Times are wall-clock milliseconds. Setting the clock back never delays a task; see `promote_due`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Unpack

from peer.coding.tasks.storage.events import EventStore
from peer.coding.tasks.storage.history import TaskHistory
from peer.coding.tasks.storage.merge_queues import ARCHIVED, IN_QUEUE, MergeQueueStore
from peer.coding.tasks.storage.options import USER_ORIGIN, TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import (
    AGENT_HOLD,
    AWAITING_SLOT,
    HELD,
    LOCAL_WORKERS,
    NO_METADATA,
    UNASSIGNED,
    Task,
    TaskChanges,
    encode_changes,
    encode_column,
    load_task,
)
from peer.coding.tasks.wire import tasks
from peer.coding.tasks.wire.task_records import TaskCode
from peer.coding.tasks.wire.tasks import Event, ReasonCode, State
from soma_protocol.errors import NotFoundError, UsageError

_CLOCK_SKEW_MS = 60_000  # A larger backward jump means that the clock was set back.
_SHORT_ID_CHARS, _ID_CHARS = 8, 26
_SELECT_TASKS = f"SELECT {', '.join(Task._fields)} FROM task"
# An aggregate task waits until its dependencies finish; any other task until they succeed.
# A predecessor that has left this coordinator lands on another branch, so it stays open here.
_SET_OPEN_DEPENDENCIES = (
    "open_dependencies = (SELECT count(*) FROM task_dependency AS link"
    " JOIN task AS other ON other.row_id = link.dependency_row_id"
    " WHERE link.task_row_id = task.row_id AND (other.state <> 'done'"
    " AND NOT (task.method = 'aggregate' AND other.state IN ('failed', 'cancelled'))"
    " OR task.submitter <> '' AND task.coordinator = '' AND other.coordinator <> ''))"
    " + coalesce(json_array_length(task.origin, '$.awaits'), 0)"
)
_NEEDS_BASELINE = "json_extract(code, '$.needs_baseline') IS 1"
_UNBLOCKED = "open_dependencies + awaiting_approval = 0"  # Must match the index `task_due`.
_OPEN_LOCALLY = "state = 'open' AND assignee IS NULL"
_OCCUPIED = "(state = 'running' OR slot IS NOT NULL)"  # Must match the index `task_occupied`.
_FOREIGN = "(submitter <> '' OR coordinator <> '')"  # Must match the index `task_foreign`.
# A replica changes locally only while it is assigned to a local worker.
_CHANGES_LOCALLY = "(coordinator = '' OR assignee IS NULL)"
# This must match the index `task_finished`.
_FINISHED = "(state = 'done' OR state = 'failed' OR state = 'cancelled')"
_UNSETTLED = "state <> 'done' AND state <> 'cancelled'"  # Must match the index `task_unsettled`.
_HAS_LABEL = "(? = '' OR EXISTS (SELECT 1 FROM json_each(options, '$.labels') WHERE value = ?))"
_HELD_BY_ASSIGNEE = (
    "state = 'running' AND EXISTS (SELECT 1 FROM run"
    " WHERE run.task_row_id = task.row_id AND run.attempt = task.attempt"
    f" AND run.state = '{HELD}')"
)
_RETRY_CHANGES: TaskChanges = {
    "finished_day": None,
    "failed_attempts": 0,
    "interruptions": 0,
    "result": None,
    "result_metadata": NO_METADATA,
    "reason": "",
    "not_before_ms": 0,
}
_OUTCOME_TEXT = {"failed": "failed", "cancelled": "was cancelled"}


class TaskStore(TaskHistory):
    """The task queue, in the tables `task` and `task_dependency`, with the history of each task.

    Writes require a transaction.
    """

    def insert_task(
        self,
        task_id: str,
        text: str,
        method: str,
        options: TaskOptions,
        now_ms: int,
        *,
        origin: TaskOrigin = USER_ORIGIN,
        key: str | None = None,
        priority: int = 2,
        after: Sequence[Task] = (),
        not_before_ms: int = 0,
        awaiting_approval: bool = False,
        cause: str | None = None,
        depth: int = 0,
        name: str | None = None,
        plan: str | None = None,
    ) -> Task:
        """Add a task to the queue and return it.

        Args:
            task_id: The task's public id.
            text: The task description.
            method: The method that runs it.
            options: Its options.
            now_ms: The current time.
            origin: The facts about its creation.
            key: An idempotency key, which must be unique.
            priority: The urgency; 0 is the most urgent.
            after: The tasks that it depends on.
            not_before_ms: The earliest time at which it may start.
            awaiting_approval: Whether it must wait for a steward's approval.
            cause: The id of the task or item that created it.
            depth: The length of that chain of causes.
            name: Its name in its plan.
            plan: The id of the batch that it belongs to.
        """
        state: State = "waiting" if awaiting_approval or not_before_ms > now_ms else "open"
        row_id = self._db.insert(
            "INSERT INTO task (id, key, text, method, options, priority, state,"
            " open_dependencies, awaiting_approval, not_before_ms, since_ms, cause, depth,"
            " added_at, assignee, name, plan, origin)"
            " VALUES (?, ?, ?, ?, ?, ?, ?, 0, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            task_id,
            key,
            text,
            method,
            encode_column(options),
            priority,
            "scheduled" if options.every else state,
            awaiting_approval,
            not_before_ms,
            now_ms,
            cause,
            depth,
            now_ms,
            UNASSIGNED if options.is_remote else LOCAL_WORKERS,
            name,
            plan,
            encode_column(origin),
        )
        if after or origin.awaits:
            self.add_dependencies(self.get_by_row_id(row_id), after)
            self._db.write(
                "UPDATE task SET state = 'waiting' WHERE row_id = ? AND open_dependencies > 0",
                row_id,
            )
        task = self.get_by_row_id(row_id)
        EventStore(self._db).append(task, "submitted", "submitted it", now_ms)
        return task

    def replace_dependencies(self, task: Task, after: Sequence[Task]) -> None:
        """Make a task depend on exactly these tasks."""
        self._db.write("DELETE FROM task_dependency WHERE task_row_id = ?", task.row_id)
        self.add_dependencies(task, after)

    def add_dependencies(self, task: Task, after: Sequence[Task]) -> None:
        """Make a task depend on others, and count those that it still waits for."""
        rows = [(dependency.row_id, task.row_id) for dependency in after]
        self._db.write_many("INSERT OR IGNORE INTO task_dependency VALUES (?, ?)", rows)
        self._db.write(f"UPDATE task SET {_SET_OPEN_DEPENDENCIES} WHERE row_id = ?", task.row_id)

    def get(self, prefix: str) -> Task:
        """Return the task whose id starts with a prefix, or the own task with that name in a plan.

        A name never hides an id as it is displayed. Among namesakes, merged and cancelled tasks
        count only if there is no other.

        Raises:
            NotFoundError: No task matches.
            UsageError: Several tasks match.
        """
        matches = self.list_by_prefix(prefix)
        is_id = matches or (len(prefix) == _ID_CHARS and prefix.isalnum())
        if len(prefix) < _SHORT_ID_CHARS or not is_id:
            named = self._select("plan > '' AND submitter = '' AND name = ? COLLATE NOCASE", prefix)
            current = [task for task in named if not task.is_merged and task.state != "cancelled"]
            matches += [task for task in current or named if task not in matches]
        if not matches or not prefix:
            raise NotFoundError(
                f"no task with id {prefix[:40]!r}; list tasks with `peer task list --all`, adding "
                "--as NAME for another peer's"
            )
        if len(matches) > 1:
            raise UsageError(f"{prefix} matches several tasks; see `peer task list --all` for ids")
        return matches[0]

    def exists(self, task_id: str) -> bool:
        """Return whether a task with this exact id is stored."""
        return self._db.read_one("SELECT 1 FROM task WHERE id = ?", task_id) is not None

    def get_by_key(self, key: str) -> Task | None:
        """Return the task with this idempotency key, or None."""
        row = self._db.read_one(f"{_SELECT_TASKS} WHERE key = ?", key)
        return None if row is None else load_task(row)

    def list_by_key_prefix(self, prefix: str) -> list[Task]:
        """Return the tasks whose key is this prefix followed by letters or digits, oldest first."""
        tasks = self._select("key BETWEEN ? AND ?", prefix, f"{prefix}~")
        return sorted(tasks, key=lambda task: task.row_id)

    def get_by_row_id(self, row_id: int) -> Task:
        """Return the current state of the task with this row id, which must exist."""
        return load_task(self._db.read(f"{_SELECT_TASKS} WHERE row_id = ?", row_id)[0])

    def _select(self, condition: str, *values: object, cached: bool = False) -> list[Task]:
        """Return the tasks that meet an SQL condition, which may end with an order and a limit."""
        read = self._db.read_cached if cached else self._db.read
        return list(map(load_task, read(f"{_SELECT_TASKS} WHERE {condition}", *values)))

    def list_by_state(
        self, states: Iterable[State], label: str = "", limit: int = -1
    ) -> list[Task]:
        """Return the tasks in the given states, newest first.

        Args:
            states: The states to include.
            label: If not empty, only tasks with this label are returned.
            limit: The maximum number of tasks, or -1 for all.
        """
        state_list = ", ".join(f"'{state}'" for state in states)
        is_unsettled = "'done'" not in state_list and "'cancelled'" not in state_list
        return self._select(
            f"{_UNSETTLED if is_unsettled else 1} AND state IN ({state_list})"
            f" AND {_HAS_LABEL} ORDER BY row_id DESC LIMIT ?",
            label,
            label,
            limit,
        )

    def list_by_prefix(self, prefix: str) -> list[Task]:
        """Return up to two tasks whose ids begin with a prefix."""
        return self._select("id >= ? AND id < ? ORDER BY id LIMIT 2", prefix, prefix + "\x7f")

    def list_unsettled(self) -> list[Task]:
        """Return the tasks that are unfinished or have failed."""
        return self._select(_UNSETTLED, cached=True)

    def list_finished_since(self, since_ms: int) -> list[Task]:
        """Return the tasks that have finished at or after a Unix time."""
        return self._select(f"{_FINISHED} AND since_ms >= ?", since_ms)

    def list_recent(self, since_ms: int) -> list[Task]:
        """Return the tasks completed since a time and all queued or running ones, newest first."""
        done = self._select(f"{_FINISHED} AND state = 'done' AND since_ms >= ?", since_ms)
        states: list[State] = ["submitted", "waiting", "open", "running", "merging", "reviewing"]
        return sorted(done + self.list_by_state(states), key=lambda task: -task.row_id)

    def list_by_agent(self, name: str) -> list[Task]:
        """Return the tasks that an agent's turns have added, with their subtasks, newest first."""
        return self._select("json_extract(origin, '$.turn_agent') = ? ORDER BY row_id DESC", name)

    def list_unfinished_by_agents(self) -> list[Task]:
        """Return the unfinished tasks that the turns of any agent have added."""
        states = "'waiting', 'open', 'running', 'needs_input', 'merging', 'review'"
        is_agents = "json_extract(origin, '$.turn_agent') <> ''"
        return self._select(f"{_UNSETTLED} AND state IN ({states}) AND {is_agents}")

    def list_announceable(self) -> list[Task]:
        """Return the local attempts and the user's unfinished tasks, started ones first."""
        conditions = (
            "state = 'running' AND (submitter = '' OR assignee IS NULL)",
            "state IN ('needs_input', 'merging', 'reviewing', 'review') AND submitter = ''",
            "state IN ('submitted', 'waiting', 'open') AND submitter = ''",
        )
        order = "ORDER BY row_id DESC LIMIT 100"
        selected = (self._select(f"{_UNSETTLED} AND {where} {order}") for where in conditions)
        return [task for tasks in selected for task in tasks]

    def has_shared(self) -> bool:
        """Return whether another peer has submitted, coordinates or runs any of the tasks."""
        where = f"{_FOREIGN} OR assignee != ''"
        return bool(self._db.read(f"SELECT 1 FROM task WHERE {where} LIMIT 1"))

    def count_by_state(self, label: str = "") -> dict[str, int]:
        """Count the tasks in each stored state, optionally only those with a label."""
        sql = f"SELECT state, count(*) FROM task WHERE {_HAS_LABEL} GROUP BY state"
        return {row[0]: row[1] for row in self._db.read_cached(sql, label, label)}

    def is_held_by_assignee(self, task: Task) -> bool:
        """Return whether the peer that was assigned a task holds it for a steward's approval."""
        sql = f"SELECT 1 FROM task WHERE row_id = ? AND {_HELD_BY_ASSIGNEE}"
        return bool(task.assignee) and self._db.read_one(sql, task.row_id) is not None

    def count_finished_since(self, since_ms: int) -> dict[str, int]:
        """Count the tasks that became `done` or `failed` since a time, by state."""
        rows = self._db.read_cached(
            f"SELECT state, count(*) FROM task WHERE {_FINISHED} AND since_ms >= ?"
            " AND state <> 'cancelled' GROUP BY state",
            since_ms,
        )
        return {row[0]: row[1] for row in rows}

    def get_next_due_ms(self, now_ms: int) -> int | None:
        """Return the time at which the next delayed or recurring task is due, or None.

        If the clock was set back since a task began to wait, it is due at `now_ms`.
        """
        rows = self._db.read_cached(
            "SELECT min(not_before_ms), max(since_ms) FROM task WHERE state = 'waiting'"
            f" AND {_UNBLOCKED} AND NOT {_NEEDS_BASELINE} AND {_CHANGES_LOCALLY}"
            " UNION ALL SELECT min(not_before_ms), max(since_ms) FROM task"
            " WHERE state = 'scheduled'"
        )
        return min(
            (
                now_ms if since_ms > now_ms + _CLOCK_SKEW_MS else due_ms
                for due_ms, since_ms in rows
                if due_ms is not None
            ),
            default=None,
        )

    def promote_due(self, now_ms: int) -> int:
        """Make the delayed tasks whose time has come runnable, and return how many there were.

        If the clock was set back since a task began to wait, it counts as due.
        """
        return self._db.write(
            "UPDATE task SET state = 'open', since_ms = ? WHERE state = 'waiting'"
            f" AND {_UNBLOCKED} AND NOT {_NEEDS_BASELINE} AND {_CHANGES_LOCALLY}"
            " AND (not_before_ms <= ? OR since_ms > ?)",
            now_ms,
            now_ms,
            now_ms + _CLOCK_SKEW_MS,
        )

    def list_postponed(self, reason_code: ReasonCode) -> list[int]:
        """Return the row ids of the tasks coordinated here that wait for this reason."""
        sql = "SELECT row_id FROM task WHERE state = 'waiting' AND coordinator = ''"
        return [row[0] for row in self._db.read_cached(f"{sql} AND reason_code = ?", reason_code)]

    def list_recurring(self) -> list[Task]:
        """Return the recurring tasks."""
        return self._select("state = 'scheduled'")

    def has_queued_occurrence(self, recurring: Task) -> bool:
        """Return whether a recurring task has a queued occurrence that needs no approval."""
        sql = (
            "SELECT 1 FROM task WHERE cause = ? AND state IN ('waiting', 'open')"
            " AND awaiting_approval = 0"
        )
        return self._db.read_one(sql, recurring.id) is not None

    def has_open_task(self) -> bool:
        """Return whether any task is ready for a local worker."""
        row = self._db.read_one(f"SELECT 1 FROM task WHERE {_OPEN_LOCALLY} LIMIT 1")
        return row is not None or bool(self.list_running(AWAITING_SLOT))

    def has_active_task(self) -> bool:
        """Return whether a task needs this peer now, or is waiting only for a retry.

        A task that another peer coordinates counts only while it is assigned to a local worker.
        """
        retried = f"'waiting' AND {_UNBLOCKED} AND reason NOT LIKE '{AGENT_HOLD}%'"
        states = ("'running'", "'open'", "'merging'", retried)
        queries = [
            f"SELECT 1 FROM task WHERE state = {state} AND {_CHANGES_LOCALLY}" for state in states
        ]
        return self._db.read_one(f"{' UNION ALL '.join(queries)} LIMIT 1") is not None

    def claim(self, slot: int, now_ms: int, task_id: str = "") -> Task | None:
        """Start the most urgent, then oldest, open local task, or return None if there is none.

        The task is recorded under `slot`, the number of the local worker that runs it. With
        `task_id`, no other task is started. An attempt whose worker has died comes first.
        """
        for task in self.list_running(AWAITING_SLOT):
            if task_id in ("", task.id):
                self.update(task.row_id, slot=slot)
                return task._replace(slot=slot)
        sql = f"SELECT row_id FROM task WHERE {_OPEN_LOCALLY}"
        if task_id:
            row = self._db.read_one(f"{sql} AND id = ?", task_id)
        else:
            row = self._db.read_one(f"{sql} ORDER BY priority, row_id LIMIT 1")
        if row is None:
            return None
        sql = "UPDATE task SET state = 'running', slot = ?, since_ms = ?, attempt = attempt"
        sql += " + (coordinator = '')"
        self._db.write(f"{sql} WHERE row_id = ?", slot, now_ms, *row)
        task = self.get_by_row_id(*row)
        self._begin_attempt(task, "", now_ms)
        return task

    def count_waiting_for_subtasks(self) -> int:
        """Count the running tasks that have unfinished subtasks."""
        rows = self._db.read_cached(
            "SELECT count(*) FROM task WHERE state = 'running' AND EXISTS (SELECT 1"
            " FROM task AS subtask WHERE subtask.cause = task.id"
            " AND subtask.state IN ('waiting', 'open', 'running'))"
        )
        return int(rows[0][0])

    def list_running(self, slot: int | None = None) -> list[Task]:
        """Return the tasks marked as running locally, optionally only by worker number `slot`.

        This includes tasks whose worker has died, and cancelled ones that are still to be saved.
        """
        where = f"{_OCCUPIED} AND assignee IS NULL AND (?1 IS NULL OR slot = ?1)"
        return self._select(f"{where} ORDER BY slot, row_id", slot)

    def list_awaiting_dispatch(self) -> list[Task]:
        """Return the remote tasks that are ready but have no worker, most urgent first."""
        condition = "state = 'open' AND assignee = '' AND coordinator = ''"
        return self._select(f"{condition} ORDER BY priority, row_id")

    def list_dispatched(self) -> list[Task]:
        """Return the tasks that are running on another peer rather than on this one."""
        return self._select(
            f"{_UNSETTLED} AND state = 'running' AND assignee IS NOT NULL ORDER BY row_id"
        )

    def count_assigned(self, worker: str) -> int:
        """Count the running tasks that this peer has assigned to the peer with a full address."""
        sql = "SELECT assignee FROM task WHERE state = 'running' AND coordinator = ''"
        return self._db.read_cached(sql).count((worker,))

    def is_coordinated_here(self, task_id: str) -> bool:
        """Return whether this peer coordinates a task with this exact id."""
        return bool(self._db.read("SELECT 1 FROM task WHERE id = ? AND coordinator = ''", task_id))

    def list_foreign(self, local_address: str) -> list[Task]:
        """Return the unfinished tasks that this peer coordinates or runs for another peer."""
        return self._select(
            f"{_UNSETTLED} AND state <> 'failed' AND {_FOREIGN} AND ({_CHANGES_LOCALLY}"
            " OR (state = 'running' AND assignee = ?)) ORDER BY row_id",
            local_address,
            cached=True,
        )

    def list_coordinated_for_others(self) -> list[Task]:
        """Return all tasks of other peers that this peer coordinates."""
        return self._select(f"{_FOREIGN} AND coordinator = '' ORDER BY row_id")

    def list_own_remote(self) -> list[Task]:
        """Return the user's tasks for other peers, each after its dependencies; none recurring."""
        return self._select(
            "submitter = '' AND json_extract(options, '$.every') IS NULL"
            " AND coalesce(json_extract(options, '$.on'), json_extract(options, '$.squad')) IS"
            " NOT NULL ORDER BY row_id",
            cached=True,
        )

    def list_replicas(self) -> list[Task]:
        """Return the tasks that other peers coordinate."""
        return self._select(f"{_FOREIGN} AND coordinator <> ''")

    def list_changing_replicas(self) -> list[Task]:
        """Return the replicas that are unsettled or await a record from their coordinator.

        The condition must match the index `task_changing`.
        """
        return self._select(
            f"coordinator <> '' AND ({_UNSETTLED} OR pending_commands <> '[]' OR revision < 0"
            " OR term < json_extract(origin, '$.announced_term')) ORDER BY row_id",
            cached=True,
        )

    def list_open_replicas(self) -> list[Task]:
        """Return the changing replicas, and the user's whose results may still be in transit."""
        tasks = [*self.list_changing_replicas(), *self.list_checkable_results()]
        return list({task.id: task for task in tasks if task.is_replica}.values())

    def list_own_replicas(self, *, include_archived: bool = False) -> list[Task]:
        """Return the user's tasks that other peers coordinate, each after its dependencies."""
        condition = f"{_FOREIGN} AND submitter = '' AND (? OR NOT {ARCHIVED}) ORDER BY row_id"
        return self._select(condition, include_archived, cached=True)

    def count_local_active(self) -> int:
        """Count the tasks that are running locally or waiting only for a free worker."""
        where = f"{_UNSETTLED} AND state IN ('open', 'running') AND assignee IS NULL"
        return int(self._db.read_cached(f"SELECT count(*) FROM task WHERE {where}")[0][0])

    def set_assignee(self, task: Task, assignee: str | None = LOCAL_WORKERS) -> None:
        """Reserve an open task for a peer, or release it to the local workers."""
        self._db.write(
            "UPDATE task SET assignee = ?, cost_limit = 0 WHERE row_id = ? AND state = 'open'",
            assignee,
            task.row_id,
        )

    def assign(self, task: Task, assignee: str, now_ms: int) -> bool:
        """Start a new attempt of an open task on a worker.

        Args:
            task: The task, as the caller last read it.
            assignee: The worker's full address.
            now_ms: The current time.

        Returns:
            False if another process changed the task first.
        """
        changed = self._db.write(
            "UPDATE task SET state = 'running', attempt = attempt + 1, assignee = ?, since_ms ="
            " ? WHERE row_id = ? AND state = 'open' AND attempt = ? AND coordinator = ''",
            assignee,
            now_ms,
            task.row_id,
            task.attempt,
        )
        if changed:
            self._begin_attempt(self.get_by_row_id(task.row_id), assignee, now_ms)
        return bool(changed)

    def update(self, row_id: int, **changes: Unpack[TaskChanges]) -> None:
        """Set columns of a task, bypassing the state machine."""
        assignments, values = encode_changes(changes)
        self._db.write(f"UPDATE task SET {assignments} WHERE row_id = ?", *values, row_id)

    def set_code(self, task: Task, code: TaskCode) -> None:
        """Replace a task's merge queue and commits."""
        self.update(task.row_id, code=code)

    def list_by_queue(self, queue_id: str, *, include_archived: bool = False) -> list[Task]:
        """Return the tasks of a merge queue, each after its dependencies.

        A merged task is *archived* once the integration branch has been rebuilt without it.
        """
        condition = IN_QUEUE if include_archived else f"{IN_QUEUE} AND {ARCHIVED} = 0"
        return self._select(f"{condition} ORDER BY row_id", queue_id)

    def list_handoffs(self) -> list[Task]:
        """Return the user's handoffs in any state, oldest first."""
        condition = "submitter = '' AND json_extract(origin, '$.is_handoff') ORDER BY row_id"
        return self._select(condition, cached=True)

    def list_checkable_results(self, *, is_own: bool = True) -> list[Task]:
        """Return the own or the coordinated done tasks with a repository or a check, oldest first.

        Archived tasks with commits are left out, because their merge has settled them. So are the
        reports and reviews without commits. The condition must match the index `task_checkable`.
        """
        owner = "+submitter = ''" if is_own else "+submitter <> '' AND coordinator = ''"
        return self._select(
            "state = 'done' AND CASE WHEN json_extract(code, '$.landed[0]') IS NOT NULL"
            f" THEN NOT {ARCHIVED} ELSE json_extract(origin, '$.review_of') IS NULL"
            " AND coalesce(iif(json_extract(options, '$.kind') IS 'report', NULL,"
            " json_extract(code, '$.queue')), json_extract(options, '$.check')) IS NOT NULL END"
            f" AND {owner} ORDER BY row_id",
            cached=True,
        )

    def list_awaiting_merge_queue(self) -> list[Task]:
        """Return the coordinated tasks that are `merging` or ready for a baseline, oldest first."""
        return self._select(
            "state = 'merging' AND awaiting_approval = 0 AND coordinator = ''"
            f" UNION ALL {_SELECT_TASKS} WHERE state = 'waiting' AND {_UNBLOCKED}"
            f" AND coordinator = '' AND {_NEEDS_BASELINE} ORDER BY since_ms, row_id",
            cached=True,
        )

    def apply_event(
        self, task: Task, event: Event, now_ms: int, **changes: Unpack[TaskChanges]
    ) -> bool:
        """Move a task to its next state, and update its dependents if it has finished.

        Args:
            task: The task, as the caller last read it.
            event: The event, as defined in `peer.coding.tasks.wire.tasks`.
            now_ms: The current time.
            **changes: Further columns to set.

        Returns:
            False if the event is not allowed in that state, another process changed the task
            first, or the row is a replica.
        """
        state = tasks.next_state(task.state, event)
        if state is None or not self._change_state(task, event, state, now_ms, changes):
            return False
        if state in tasks.FINISHED_STATES:
            self._release_dependents(task, state, now_ms)
        elif state in ("waiting", "open") and event != "retried" and task.method != "aggregate":
            # A dependency that was done may have been cancelled during this task's attempt.
            for dependency in self.list_dependencies(task):
                if dependency.state in ("failed", "cancelled"):
                    self._release_dependents(dependency, dependency.state, now_ms)
        return True

    def _change_state(
        self, task: Task, event: Event, state: State, now_ms: int, changes: TaskChanges
    ) -> bool:
        """Do what `apply_event` does, except for releasing or failing the task's dependents."""
        assignee = UNASSIGNED if task.options.is_remote else LOCAL_WORKERS
        ended: TaskChanges = {"slot": None, "question": None, "carried_term": 0, "cost_limit": 0}
        assignments, values = encode_changes({**ended, "assignee": assignee, **changes})
        changed = self._db.write(
            f"UPDATE task SET state = ?, since_ms = ?, {assignments} WHERE row_id = ?"
            " AND state = ? AND term = ? AND attempt = ? AND coordinator = ''",
            state,
            now_ms,
            *values,
            task.row_id,
            task.state,
            task.term,
            task.attempt,
        )
        if changed and event in tasks.EVENT_OUTCOMES:
            self.set_outcome(task, tasks.EVENT_OUTCOMES[event])
        if changed:
            EventStore(self._db).append_transition(task, event, now_ms)
        if changed and task.state == "done":
            self.update(task.row_id, finished_day=None)
            self._recount_dependents(task)
        if changed and (task.state == "done" or state == "open"):
            self._db.write(
                "UPDATE task SET state = 'waiting' WHERE state = 'open' AND coordinator = ''"
                f" AND (open_dependencies + awaiting_approval > 0 OR {_NEEDS_BASELINE})"
            )
        return bool(changed)

    def set_replica_state(self, task: Task, state: State, now_ms: int) -> None:
        """Give a replica a state, and update the local tasks that depend on it."""
        sql = "UPDATE task SET state = ?, since_ms = ? WHERE row_id = ? AND state <> ?"
        if self._db.write(sql, state, now_ms, task.row_id, state):
            if state in tasks.FINISHED_STATES:
                self._release_dependents(task, state, now_ms)
            else:
                self._recount_dependents(task)

    def _release_dependents(self, task: Task, state: State, now_ms: int) -> None:
        """Unblock the dependents of a finished task, or fail them if it did not succeed."""
        if not self._recount_dependents(task):
            return
        # A chain can be longer than the recursion limit.
        ended = [] if state == "done" else [(task, state)]
        while ended:
            cause, outcome = ended.pop()
            changes: TaskChanges = {
                "reason": f"its dependency {cause.id[:8]} {_OUTCOME_TEXT[outcome]}"
            }
            for dependent in self._list_dependents(cause, "waiting"):
                # An aggregate reports the missing parts itself, and a separated task will move.
                is_separated = dependent.is_foreign and self.get_by_row_id(cause.row_id).is_replica
                if dependent.method != "aggregate" and not is_separated:
                    self._change_state(dependent, "failed permanently", "failed", now_ms, changes)
                    self._recount_dependents(dependent)
                    ended.append((dependent, "failed"))
        self.promote_due(now_ms)

    def _recount_dependents(self, task: Task) -> int:
        """Recount the open dependencies of a task's dependents, and return how many there are."""
        return self._db.write(
            f"UPDATE task SET {_SET_OPEN_DEPENDENCIES} WHERE row_id IN (SELECT task_row_id"
            " FROM task_dependency "
            # An aggregate that is done never runs again.
            "WHERE dependency_row_id = ?) AND NOT (method = 'aggregate' AND state = 'done')",
            task.row_id,
        )

    def _list_dependents(self, task: Task, state: State) -> list[Task]:
        return self._select(
            "row_id IN (SELECT task_row_id FROM task_dependency WHERE dependency_row_id = ?)"
            " AND state = ? AND coordinator = ''",
            task.row_id,
            state,
        )

    def retry(self, task: Task, now_ms: int) -> list[Task]:
        """Requeue a finished task with fresh attempts, and the dependents that failed with it.

        Returns:
            The requeued tasks; none if the task cannot be retried in its state.
        """
        row_ids = []
        pending = [task]
        while pending:
            current = pending.pop()
            if self.apply_event(current, "retried", now_ms, **_RETRY_CHANGES):
                row_ids.append(current.row_id)
                pending += reversed(self._prepare_dependents_for_retry(current))
        return [self.get_by_row_id(row_id) for row_id in row_ids]

    def _prepare_dependents_for_retry(self, task: Task) -> list[Task]:
        """Block the dependents of a retried task again, and return those that failed with it."""
        if task.options.every:
            self.update(task.row_id, state="scheduled")
        self._recount_dependents(task)
        # The task may have unmet dependencies, and an aggregate that was ready has one again.
        self._db.write(
            "UPDATE task SET state = 'waiting' WHERE state = 'open'"
            " AND open_dependencies + awaiting_approval > 0 AND coordinator = ''"
        )
        return [
            dependent
            for dependent in self._list_dependents(task, "failed")
            if dependent.open_dependencies
            and all(
                other.state not in ("failed", "cancelled")
                for other in self.list_dependencies(dependent)
            )
        ]

    def approve(self, task_id: str, now_ms: int) -> None:
        """Release a task that was waiting for a steward's approval."""
        self._db.write(
            "UPDATE task SET awaiting_approval = 0, reason = iif(submitter = '', reason, ''),"
            " reason_code = iif(submitter = '', reason_code, '') WHERE id = ?",
            task_id,
        )
        self.promote_due(now_ms)

    def is_awaiting_approval(self, task_id: str) -> bool:
        """Return whether this peer, and no other, holds a task for a steward's approval."""
        sql = (
            "SELECT 1 FROM task WHERE id = ? AND state IN ('waiting', 'merging')"
            f" AND awaiting_approval = 1 AND {_CHANGES_LOCALLY}"
        )
        return self._db.read_one(sql, task_id) is not None

    def deny(self, task_id: str, reason: str, now_ms: int) -> None:
        """Fail a task whose approval was denied or has lapsed. A retry requests approval again.

        Args:
            task_id: The task's id.
            reason: The explanation shown to the user.
            now_ms: The current time.
        """
        if self.is_awaiting_approval(task_id):
            task = self.get(task_id)
            if task.is_replica:  # The next tick reports this to the coordinator.
                self.update(task.row_id, state="failed", awaiting_approval=False, reason=reason)
            else:
                self.apply_event(
                    task, "failed permanently", now_ms, awaiting_approval=False, reason=reason
                )

    def list_unreported_denials(self) -> list[Task]:
        """Return the assigned attempts whose denial was not yet reported to their coordinator."""
        where = f"{_FOREIGN} AND state = 'failed' AND coordinator <> '' AND assignee IS NULL"
        return self._select(where, cached=True)

    def list_ancestry(self, task: Task) -> list[Task]:
        """Return a task, followed by the task that created it, and so on up to the root."""
        ancestry = [task]
        while ancestry[-1].cause is not None:
            rows = self._db.read_cached(f"{_SELECT_TASKS} WHERE id = ?", ancestry[-1].cause)
            if not rows:
                break
            ancestry.append(load_task(rows[0]))
        return ancestry

    def start_run(
        self, task: Task, engine: str, model: str, session_id: str | None, now_ms: int
    ) -> int:
        """Record the start of an agent run, and return its row id.

        Args:
            task: The running task.
            engine: The engine's name, or the address of a remote worker.
            model: The model's name, or "".
            session_id: The engine's id of an earlier run that is being resumed, or None.
            now_ms: The current time.
        """
        ancestry = self.list_ancestry(task)
        owner = next((each for each in ancestry if each.is_foreign or each.is_replica), task)
        # An agent chooses the labels of its subtasks, so their cost is reported as its own task's.
        public = [each for each in ancestry if not each.options.private]
        named = public or ancestry
        queues = (MergeQueueStore(self._db).find_submitted_state(each.code.queue) for each in named)
        booked = next((each.origin for each in ancestry if each.origin.request), task.origin)
        return self.add_run(
            engine,
            model,
            now_ms,
            task_row_id=task.row_id,
            attempt=task.attempt,
            session_id=session_id,
            is_own=not (task.is_foreign and "@" in engine),
            agent=task.origin.turn_agent,
            request_id=booked.request,
            goal=booked.goal,
            project=booked.project or next((queue.project or "" for queue in queues if queue), ""),
            labels=" ".join(named[0].options.labels),
            is_private=not public,
            submitter=owner.submitter,
        )

    def list_funded(self, task: Task) -> list[Task]:
        """Return the other tasks coordinated here whose attempts hold a portion of a budget."""
        where = "(state = 'running' OR state = 'open') AND cost_limit AND coordinator = ''"
        return [other for other in self._select(where, cached=True) if other.id != task.id]

    def list_by_plan(self, plan: str) -> list[Task]:
        """Return the tasks of a plan, each after its dependencies."""
        return self._select("plan = ? ORDER BY row_id", plan, cached=True)

    def set_plan_budget(self, plan: str, micro_usd: int) -> None:
        """Replace the spending limit that the tasks of a plan share."""
        sql = "UPDATE task SET options = json_set(options, '$.plan_budget', ?) WHERE plan = ?"
        self._db.write(sql, micro_usd, plan)

    def list_reviewing(self) -> list[Task]:
        """Return the tasks coordinated here whose results wait for another agent's verdict."""
        return self._select("state = 'reviewing' AND coordinator = '' ORDER BY row_id", cached=True)

    def list_open_reviews(self) -> list[Task]:
        """Return the unfinished or failed reviews that this peer coordinates or has asked for."""
        return self._select(
            f"{_UNSETTLED} AND +cause IS NOT NULL"
            " AND json_extract(origin, '$.review_of') IS NOT NULL ORDER BY row_id",
            cached=True,
        )

    def list_subtasks(self, task: Task) -> list[Task]:
        """Return the tasks that a task created, oldest first."""
        return self._select("cause = ? ORDER BY row_id", task.id)

    def list_dependencies(self, task: Task) -> list[Task]:
        """Return the tasks that a task depends on, finished or not, oldest first."""
        return self._select(
            "row_id IN (SELECT dependency_row_id FROM task_dependency WHERE task_row_id = ?)"
            " ORDER BY row_id",
            task.row_id,
        )

    def cancel_delays(self, now_ms: int) -> None:
        """Cancel the start delays and retry backoff of all waiting tasks.

        Tasks that also need an approval or another task keep waiting.
        """
        self._db.write("UPDATE task SET not_before_ms = 0 WHERE state = 'waiting'")
        self.promote_due(now_ms)

    def record_finish_day(self, day: int) -> None:
        """Stamp newly finished tasks with the home's age in days, for retention."""
        self._db.write(
            f"UPDATE task SET finished_day = ? WHERE {_FINISHED} AND finished_day IS NULL", day
        )

    def list_prunable(self, day: int) -> list[Task]:
        """Return the tasks finished by a home age in days that no unfinished task depends on."""
        return self._select(
            f"{_FINISHED} AND finished_day <= ? AND NOT EXISTS (SELECT 1 FROM task_dependency"
            " JOIN task AS later ON later.row_id = task_dependency.task_row_id"
            " WHERE dependency_row_id = task.row_id"
            " AND later.state NOT IN ('done', 'failed', 'cancelled'))",
            day,
        )

    def delete(self, finished: Iterable[Task]) -> None:
        """Delete tasks and their notes. Their runs are kept for usage accounting."""
        row_ids = [(task.row_id,) for task in finished]
        for sql in (
            "DELETE FROM task_dependency WHERE dependency_row_id = ?1 OR task_row_id = ?1",
            "DELETE FROM task_note WHERE task_row_id = ?",
            "DELETE FROM task_attempt WHERE task_row_id = ?",
            "DELETE FROM task_event WHERE task_row_id = ?",
            "DELETE FROM task_insight WHERE task_row_id = ?",
            "DELETE FROM lesson WHERE task_row_id = ?",
            "DELETE FROM task_subscriber WHERE task_row_id = ?",
            # A new task may get the same row id.
            "UPDATE run SET task_row_id = 0 WHERE task_row_id = ?",
            "DELETE FROM task WHERE row_id = ?",
        ):
            self._db.write_many(sql, row_ids)
