"""Tasks, what they wait for, what was said to them, and the sessions of agents that did them.

Rules: a state changes only as `soma_protocol.tasks` says, and only from the one that the caller saw: who
comes too late changes nothing, and is told so. What ends a task and what that means for others is
one transaction. Writers stand inside one. Times are ms since 1970 by this machine's clock; that it
was set back holds nothing up (`ready`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from peer.storage.database import Database
from peer.storage.task_options import TaskOptions
from soma_protocol import tasks
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.tasks import Event, Lifecycle, State

_CLOCK_SKEW_MS = 60_000  # by so much may two clocks of one machine's life differ
_MAX_SESSION_USAGE = (
    10**10
)  # by one session, whatever another peer says: sums have to fit into JSON


class Task(NamedTuple):
    """A row of `task`; see the schema."""

    row_id: int
    id: str
    key: str | None
    text: str
    method: str
    options_json: str
    priority: int
    state: State
    open_dependencies: int
    awaiting_approval: int
    not_before_ms: int
    since_ms: int
    attempt: int
    failed_attempts: int
    interruptions: int
    slot: int | None
    cause: str | None
    depth: int
    result: str | None
    metadata_json: str
    reason: str
    added_at: int
    assignee: str | None

    @property
    def options(self) -> TaskOptions:
        """How it is to be done."""
        return TaskOptions.from_json_text(self.options_json)

    @property
    def lease_id(self) -> str:
        """`ID:ATTEMPT`, as whoever keeps it calls it."""
        is_mine = not self.options.keeper
        return f"{self.id}:{self.attempt}" if is_mine else (self.key or "").partition("/")[2]

    @property
    def is_finished(self) -> bool:
        """Whether nothing more will happen by itself."""
        return self.state in tasks.FINISHED_STATES


class TaskNote(NamedTuple):
    """Something said to whoever does a task."""

    row_id: int
    sender: str
    text: str
    timestamp_ms: int
    delivered: int


class Session(NamedTuple):
    """One life of an agent; see the schema."""

    row_id: int
    task_row_id: int
    attempt: int
    engine: str
    model: str
    handle: str | None
    started_ms: int
    ended_ms: int | None
    tokens: int
    micro_usd: int
    reason: str
    state: Lifecycle


class SessionUsage(NamedTuple):
    """What an agent used up; the labels of its task are known for as long as that is kept."""

    engine: str
    model: str
    labels: tuple[str, ...]
    tokens: int
    micro_usd: int


_COLUMNS = (
    "n, id, key, text, method, options, priority, state, waits, held, not_before, since, attempt,"
    " tries, cuts, slot, cause, depth, result, made, why, added_at, worker"
)
_SELECT_TASKS = f"SELECT {_COLUMNS} FROM task"
_SET_OPEN_DEPENDENCIES = (  # a report waits until the others are over, anything else until they are done
    "waits = (SELECT count(*) FROM task_after AS link JOIN task AS other ON other.n = link.before"
    " WHERE link.task = task.n AND other.state <> 'done'"
    " AND NOT (task.method = 'aggregate' AND other.state IN ('failed', 'cancelled')))"
)
_OPEN_LOCALLY = "state = 'open' AND worker IS NULL"
_RECEIVED = "json_extract(options, '$.keeper') IS NOT NULL"
_FINISHED = "state IN ('done', 'failed', 'cancelled')"  # in the words of the index `task_over`
_HAS_LABEL = "(? = '' OR EXISTS (SELECT 1 FROM json_each(options, '$.labels') WHERE value = ?))"
_RESET_COLUMNS = {"tries": 0, "cuts": 0, "result": None, "made": "{}", "why": "", "not_before": 0}
_OUTCOME_TEXT = {"failed": "failed", "cancelled": "was stopped"}
_SELECT_SESSIONS = (
    "SELECT n, task, attempt, engine, model, handle, began, ended, tokens, micros, why, state"
    " FROM session"
)


class TaskStore:
    """The tables `task`, `task_after`, `task_note` and `session`."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def add(
        self,
        task_id: str,
        text: str,
        method: str,
        options: TaskOptions,
        now_ms: int,
        *,
        key: str | None = None,
        priority: int = 2,
        after: Sequence[Task] = (),
        not_before_ms: int = 0,
        awaiting_approval: bool = False,
        cause: str | None = None,
        depth: int = 0,
        assignee: str | None = None,
    ) -> Task:
        """A new task. `held`: it waits for a steward's yes, too; `worker`: it is with somebody."""
        state: State = "waiting" if awaiting_approval or not_before_ms > now_ms else "open"
        n = self._db.insert(
            "INSERT INTO task (id, key, text, method, options, priority, state, waits, held,"
            " not_before, since, cause, depth, added_at, worker)"
            " VALUES (?, ?, ?, ?, ?, ?, ?, 0, ?, ?, ?, ?, ?, ?, ?)",
            *(task_id, key, text, method, options.to_json_text(), priority),
            *(
                "scheduled" if options.every else state,
                awaiting_approval,
                not_before_ms,
                now_ms,
                cause,
                depth,
                now_ms,
            ),
            "" if options.is_remote else assignee,
        )
        if after:
            rows = [(one.row_id, n) for one in after]
            self._db.write_many("INSERT OR IGNORE INTO task_after VALUES (?, ?)", rows)
            self._db.write(f"UPDATE task SET {_SET_OPEN_DEPENDENCIES} WHERE n = ?", n)
            self._db.write("UPDATE task SET state = 'waiting' WHERE n = ? AND waits > 0", n)
        return self.get_by_row_id(n)

    def find_latest_by_key_prefix(self, prefix: str) -> Task | None:
        """The last task whose key begins so: an earlier attempt at the same task of somebody."""
        row = self._db.read_one(
            f"{_SELECT_TASKS} WHERE key >= ? AND key < ? ORDER BY n DESC LIMIT 1",
            prefix,
            prefix + "\x7f",
        )
        return None if row is None else Task(*row)

    def find_by_remote_id(self, prefix: str) -> list[Task]:
        """Up to two tasks of others whose id over there begins so."""
        sql = f"{_SELECT_TASKS} WHERE {_RECEIVED} AND instr(key, ?) LIMIT 2"
        return [Task(*row) for row in self._db.read(sql, f"/{prefix}")] if prefix else []

    def renew_assignment(
        self, task: Task, key: str, cause: str, options: TaskOptions, now_ms: int
    ) -> None:
        """Go on with a task of somebody else, under the key of a later attempt."""
        self._db.write(
            "UPDATE task SET key = ?, cause = ?, options = ? WHERE n = ?",
            *(key, cause, options.to_json_text(), task.row_id),
        )
        self.apply_event(task, "given again", now_ms, **_RESET_COLUMNS, day=None)

    def get(self, prefix: str) -> Task:
        """The task whose id begins so; NotFoundError, UsageError where several do."""
        rows = self._db.read(
            f"{_SELECT_TASKS} WHERE id >= ? AND id < ? ORDER BY id LIMIT 2", prefix, prefix + "\x7f"
        )
        if not rows or not prefix:
            raise NotFoundError(
                f"no task {prefix[:40]!r} is here; `peer tasks --all` lists them, and --as NAME"
                " those of another peer"
            )
        if len(rows) > 1:
            raise UsageError(f"several tasks begin with {prefix}; type more of the id")
        return Task(*rows[0])

    def exists(self, task_id: str) -> bool:
        """Whether a task is here."""
        return self._db.read_one("SELECT 1 FROM task WHERE id = ?", task_id) is not None

    def get_by_key(self, key: str) -> Task | None:
        """The task that was added with this key."""
        row = self._db.read_one(f"{_SELECT_TASKS} WHERE key = ?", key)
        return None if row is None else Task(*row)

    def get_by_row_id(self, row_id: int) -> Task:
        """A task by its number, as it is now."""
        return Task(*self._db.read(f"{_SELECT_TASKS} WHERE n = ?", row_id)[0])

    def list_by_state(
        self, states: Iterable[State], label: str = "", limit: int = -1
    ) -> list[Task]:
        """Tasks in these states, of a label where one is named; the newest first."""
        marks = ", ".join(f"'{one}'" for one in states)
        rows = self._db.read(
            f"{_SELECT_TASKS} WHERE state IN ({marks}) AND {_HAS_LABEL} ORDER BY n DESC LIMIT ?",
            *(label, label, limit),
        )
        return [Task(*row) for row in rows]

    def list_recent(self, since_ms: int) -> list[Task]:
        """What was done since then, and what is still to be done; the newest first."""
        where = "(state = 'done' AND since >= ?) OR state IN ('waiting', 'open', 'running')"
        rows = self._db.read(f"{_SELECT_TASKS} WHERE {where} ORDER BY n DESC", since_ms)
        return [Task(*row) for row in rows]

    def count_by_state(self, label: str = "") -> dict[str, int]:
        """State → how many tasks are in it, of a label where one is named."""
        sql = f"SELECT state, count(*) FROM task WHERE {_HAS_LABEL} GROUP BY state"
        return {row[0]: row[1] for row in self._db.read_cached(sql, label, label)}

    def count_finished_since(self, since_ms: int) -> dict[str, int]:
        """How many were done and how many failed since then, by state."""
        rows = self._db.read_cached(
            f"SELECT state, count(*) FROM task WHERE {_FINISHED} AND since >= ?"
            " AND state <> 'cancelled' GROUP BY state",
            since_ms,
        )
        return {row[0]: row[1] for row in rows}

    def get_next_due_ms(self, now_ms: int) -> int | None:
        """When the time comes of what waits for nothing else; now, if the clock was set back."""
        rows = self._db.read_cached(
            "SELECT min(not_before), max(since) FROM task WHERE state = 'waiting'"
            " AND waits + held = 0 UNION ALL"
            " SELECT min(not_before), max(since) FROM task WHERE state = 'scheduled'"
        )
        return min(
            (
                now_ms if since > now_ms + _CLOCK_SKEW_MS else at
                for at, since in rows
                if at is not None
            ),
            default=None,
        )

    def promote_due(self, now_ms: int) -> int:
        """Open whatever waits for nothing but a time that has come; returns how many.

        Where the clock was set back since it began to wait, that time counts as come.
        """
        return self._db.write(
            "UPDATE task SET state = 'open', since = ? WHERE state = 'waiting' AND waits + held = 0"
            " AND (not_before <= ? OR since > ?)",
            *(now_ms, now_ms, now_ms + _CLOCK_SKEW_MS),
        )

    def list_recurring(self) -> list[Task]:
        """What comes again and again."""
        return [Task(*row) for row in self._db.read(f"{_SELECT_TASKS} WHERE state = 'scheduled'")]

    def has_queued_occurrence(self, recurring: Task) -> bool:
        """Whether one of what comes again and again waits for its turn, and for no steward."""
        sql = "SELECT 1 FROM task WHERE cause = ? AND state IN ('waiting', 'open') AND held = 0"
        return self._db.read_one(sql, recurring.id) is not None

    def reschedule(self, row_id: int, next_run_ms: int, now_ms: int) -> None:
        """When the next of its tasks is added."""
        self._db.write(
            "UPDATE task SET not_before = ?, since = ? WHERE n = ?", next_run_ms, now_ms, row_id
        )

    def has_open_task(self) -> bool:
        """Whether a task waits for a worker."""
        return self._db.read_one(f"SELECT 1 FROM task WHERE {_OPEN_LOCALLY} LIMIT 1") is not None

    def claim(self, slot: int, now_ms: int) -> Task | None:
        """Give the most urgent open task, of these the oldest, to a worker; None: there is none."""
        row = self._db.read_one(
            f"SELECT n FROM task WHERE {_OPEN_LOCALLY} ORDER BY priority, n LIMIT 1"
        )
        if row is None:
            return None
        self._db.write(
            "UPDATE task SET state = 'running', attempt = attempt + 1, slot = ?, since = ?"
            " WHERE n = ?",
            *(slot, now_ms, *row),
        )
        return self.get_by_row_id(*row)

    def count_waiting_for_subtasks(self) -> int:
        """How many are being done while something that their agents added is not over."""
        rows = self._db.read_cached(
            "SELECT count(*) FROM task WHERE state = 'running' AND EXISTS"
            " (SELECT 1 FROM task AS own WHERE own.cause = task.id"
            " AND own.state IN ('waiting', 'open', 'running'))"
        )
        return int(rows[0][0])

    def list_running(self, slot: int | None = None) -> list[Task]:
        """What workers are at; with `slot` what that one is, or was before it died."""
        rows = self._db.read(
            f"{_SELECT_TASKS} WHERE state = 'running' AND worker IS NULL AND (? IS NULL OR slot = ?)"
            " ORDER BY slot, n",
            *(slot, slot),
        )
        return [Task(*row) for row in rows]

    def list_awaiting_dispatch(self) -> list[Task]:
        """What waits for somebody else to do it, the most urgent first."""
        sql = f"{_SELECT_TASKS} WHERE state = 'open' AND worker = '' ORDER BY priority, n"
        return [Task(*row) for row in self._db.read(sql)]

    def list_dispatched(self) -> list[Task]:
        """What others are at."""
        sql = f"{_SELECT_TASKS} WHERE state = 'running' AND worker IS NOT NULL ORDER BY n"
        return [Task(*row) for row in self._db.read(sql)]

    def list_received(self) -> list[Task]:
        """What I was given and have not ended."""
        kept = f"{_RECEIVED} AND (state <> 'open' OR worker IS NULL)"
        rows = self._db.read_cached(f"{_SELECT_TASKS} WHERE NOT {_FINISHED} AND {kept} ORDER BY n")
        return [Task(*row) for row in rows]

    def count_local_active(self) -> int:
        """How many tasks are being done here, or could be if there was a slot."""
        sql = f"SELECT count(*) FROM task WHERE ({_OPEN_LOCALLY}) OR (state = 'running' AND worker IS NULL)"
        return int(self._db.read_cached(sql)[0][0])

    def set_assignee(self, task: Task, assignee: str | None = None) -> None:
        """Let workers here do what is for others, too; with `worker`, somebody is to have it."""
        self._db.write(
            "UPDATE task SET worker = ? WHERE n = ? AND state = 'open'", assignee, task.row_id
        )

    def assign(self, task: Task, assignee: str, now_ms: int) -> bool:
        """Let somebody else do an open task; False: it changed meanwhile."""
        return bool(
            self._db.write(
                "UPDATE task SET state = 'running', attempt = attempt + 1, worker = ?, since = ?"
                " WHERE n = ? AND state = 'open' AND attempt = ?",
                *(assignee, now_ms, task.row_id, task.attempt),
            )
        )

    def apply_event(self, task: Task, event: Event, now_ms: int, **columns: object) -> bool:
        """Something happens to a task as the caller saw it; `more` are other columns.

        False: it is at another attempt, or in another state by now, and nothing changed.
        """
        state = tasks.next_state(task.state, event)
        if state is None:
            return False
        usual = {"slot": None, "worker": "" if task.options.is_remote else None}
        columns = usual | columns
        columns_ = "".join(f", {name} = ?" for name in columns)
        touched = self._db.write(
            f"UPDATE task SET state = ?, since = ?{columns_}"
            " WHERE n = ? AND state = ? AND attempt = ?",
            *(state, now_ms, *columns.values(), task.row_id, task.state, task.attempt),
        )
        if touched and state in tasks.FINISHED_STATES:
            self._release_dependents(task, state, now_ms)
        return bool(touched)

    def _release_dependents(self, task: Task, state: State, now_ms: int) -> None:
        """What waits for a task that is over goes on, or will never be done either."""
        if not self._recount_dependents(task):
            return
        if state != "done":
            why = f"{task.id[:8]}, which it waits for, {_OUTCOME_TEXT[state]}"
            for one in self._list_dependents(task, "waiting"):
                if one.method != "aggregate":  # which says what is missing
                    self.apply_event(one, "given up", now_ms, why=why)
        self.promote_due(now_ms)

    def _recount_dependents(self, task: Task) -> int:
        """Count anew what those wait for that wait for a task; returns how many there are."""
        return self._db.write(
            f"UPDATE task SET {_SET_OPEN_DEPENDENCIES} WHERE n IN (SELECT task FROM task_after WHERE before = ?)",
            task.row_id,
        )

    def _list_dependents(self, task: Task, state: State) -> list[Task]:
        rows = self._db.read(
            f"{_SELECT_TASKS} WHERE n IN (SELECT task FROM task_after WHERE before = ?) AND state = ?",
            *(task.row_id, state),
        )
        return [Task(*row) for row in rows]

    def retry(self, task: Task, now_ms: int) -> bool:
        """Once more, with all tries, and with it what failed only because it waited for it.

        False: it is not over.
        """
        if not self.apply_event(task, "retried", now_ms, **_RESET_COLUMNS, day=None):
            return False
        if task.options.every:
            self._db.write("UPDATE task SET state = 'scheduled' WHERE n = ?", task.row_id)
        self._recount_dependents(task)
        # It may never have begun, and a report was about to: what they wait for comes first.
        self._db.write(
            "UPDATE task SET state = 'waiting' WHERE state = 'open' AND waits + held > 0"
        )
        for one in self._list_dependents(task, "failed"):
            lost = [
                other
                for other in self.list_dependencies(one)
                if other.state in ("failed", "cancelled")
            ]
            if one.open_dependencies and not lost:
                self.retry(one, now_ms)
        return True

    def approve(self, task_id: str, now_ms: int) -> None:
        """A task waits for a steward no more."""
        self._db.write("UPDATE task SET held = 0 WHERE id = ?", task_id)
        self.promote_due(now_ms)

    def is_awaiting_approval(self, task_id: str) -> bool:
        """Whether a task waits for a steward's yes."""
        sql = "SELECT 1 FROM task WHERE id = ? AND state = 'waiting' AND held = 1"
        return self._db.read_one(sql, task_id) is not None

    def deny(self, task_id: str, reason: str, now_ms: int) -> None:
        """A steward said no to it, or nothing; whoever tries it again asks again."""
        if self.is_awaiting_approval(task_id):
            self.apply_event(self.get(task_id), "given up", now_ms, held=0, why=reason)

    def list_unreported_denials(self) -> list[Task]:
        """Tasks of others that stewards forbade before anybody tried them, and nobody told so."""
        sql = f"{_SELECT_TASKS} WHERE state = 'failed' AND tries = 0 AND {_RECEIVED}"
        return [Task(*row) for row in self._db.read_cached(sql)]

    def mark_denial_reported(self, task: Task) -> None:
        """Whoever wanted a refused task knows of it."""
        self._db.write("UPDATE task SET tries = 1 WHERE n = ?", task.row_id)

    def submit_result(
        self, task_id: str, attempt: int, result: str | None, metadata_json: str
    ) -> bool:
        """An agent says what came of it, or left what it `made`; False: this attempt is over."""
        return bool(
            self._db.write(
                "UPDATE task SET result = ?, made = ? WHERE id = ? AND attempt = ?"
                " AND state = 'running'",
                *(result, metadata_json, task_id, attempt),
            )
        )

    def count_by_key_prefix(self, prefix: str, since_ms: int) -> int:
        """How many tasks whose keys begin so were added since then, and not stopped."""
        row = self._db.read_one(
            "SELECT count(*) FROM task WHERE key >= ? AND key < ? AND added_at >= ?"
            " AND state <> 'cancelled'",
            *(prefix, prefix + "\x7f", since_ms),
        )
        return 0 if row is None else int(row[0])

    def list_ancestry(self, task: Task) -> list[Task]:
        """A task, the one that added it, and so on."""
        found = [task]
        while found[-1].cause is not None:
            rows = self._db.read_cached(f"{_SELECT_TASKS} WHERE id = ?", found[-1].cause)
            if not rows:
                break
            found.append(Task(*rows[0]))
        return found

    def list_subtasks(self, task: Task) -> list[Task]:
        """The tasks that its agent added, oldest first."""
        rows = self._db.read(f"{_SELECT_TASKS} WHERE cause = ? ORDER BY n", task.id)
        return [Task(*row) for row in rows]

    def list_dependencies(self, task: Task) -> list[Task]:
        """What a task waits for, or waited for, oldest first."""
        rows = self._db.read(
            f"{_SELECT_TASKS} WHERE n IN (SELECT before FROM task_after WHERE task = ?) ORDER BY n",
            task.row_id,
        )
        return [Task(*row) for row in rows]

    def add_note(self, task: Task, sender: str, text: str, now_ms: int) -> None:
        """Say something to whoever does a task."""
        self._db.write(
            "INSERT INTO task_note (task, sender, text, at) VALUES (?, ?, ?, ?)",
            *(task.row_id, sender, text, now_ms),
        )

    def list_notes(self, task: Task, *, undelivered: bool = False) -> list[TaskNote]:
        """What was said to it, oldest first; `untold`: what its agent does not have yet."""
        rows = self._db.read_cached(
            "SELECT n, sender, text, at, told FROM task_note WHERE task = ? AND told <= ?"
            " ORDER BY n",
            *(task.row_id, 0 if undelivered else 1),
        )
        return [TaskNote(*row) for row in rows]

    def mark_notes_delivered(self, notes: Iterable[TaskNote]) -> None:
        """Its agent has these."""
        self._db.write_many(
            "UPDATE task_note SET told = 1 WHERE n = ?", [(one.row_id,) for one in notes]
        )

    def start_session(
        self, task: Task, engine: str, model: str, handle: str | None, now_ms: int
    ) -> int:
        """An agent begins, or goes on with the session `handle`; returns the number of the row."""
        return self._db.insert(
            "INSERT INTO session (task, attempt, engine, model, handle, began)"
            " VALUES (?, ?, ?, ?, ?, ?)",
            *(task.row_id, task.attempt, engine, model, handle, now_ms),
        )

    def update_session(
        self, session_id: int, handle: str | None, tokens: int, micro_usd: int
    ) -> None:
        """What is known of a session by now: its name, and what it used up in all."""
        self._db.write(
            "UPDATE session SET handle = coalesce(?, handle), tokens = ?, micros = ? WHERE n = ?",
            *(
                handle,
                min(tokens, _MAX_SESSION_USAGE),
                min(micro_usd, _MAX_SESSION_USAGE),
                session_id,
            ),
        )

    def set_session_state(self, session_id: int, state: Lifecycle) -> None:
        """What its last event made of an agent."""
        self._db.write("UPDATE session SET state = ? WHERE n = ?", state, session_id)

    def cancel_delays(self, now_ms: int) -> None:
        """Whatever waits for a time waits for that no more."""
        self._db.write("UPDATE task SET not_before = 0 WHERE state = 'waiting'")
        self.promote_due(now_ms)

    def end_session(self, session_id: int, reason: str, ended_ms: int | None) -> None:
        """An agent ended; `why` is empty where it came to its end. None: it was interrupted."""
        self._db.write(
            "UPDATE session SET ended = ?, why = ? WHERE n = ?", ended_ms, reason, session_id
        )

    def sum_cost_by_day(self, since_ms: int) -> dict[str, int]:
        """Day as this machine counts it (`2026-12-21`) → millionths of a dollar."""
        rows = self._db.read(
            "SELECT date(began / 1000, 'unixepoch', 'localtime'), sum(micros) FROM session"
            " WHERE began >= ? GROUP BY 1",
            since_ms,
        )
        return {row[0]: row[1] for row in rows}

    def list_sessions(self, task: Task) -> list[Session]:
        """The agents that were at a task, oldest first."""
        rows = self._db.read(f"{_SELECT_SESSIONS} WHERE task = ? ORDER BY n", task.row_id)
        return [Session(*row) for row in rows]

    def sum_usage(self, since_ms: int, *, include_received: bool = True) -> tuple[int, int]:
        """(tokens, millionths of a dollar) of sessions since then; `guests`: also for others."""
        rows = self._db.read_cached(
            "SELECT coalesce(sum(tokens), 0), coalesce(sum(micros), 0) FROM session"
            f" WHERE began >= ? AND (? OR task NOT IN (SELECT n FROM task WHERE {_RECEIVED}))",
            *(since_ms, include_received),
        )
        return rows[0][0], rows[0][1]

    def list_usage(self, since_ms: int) -> list[SessionUsage]:
        """What each session used up that began since then."""
        rows = self._db.read(
            "SELECT engine, model, options, tokens, micros FROM session LEFT JOIN task"
            " ON task.n = session.task WHERE began >= ?",
            since_ms,
        )
        return [
            SessionUsage(
                engine, model, TaskOptions.from_json_text(said or "{}").labels, tokens, micros
            )
            for engine, model, said, tokens, micros in rows
        ]

    def sum_task_usage(self, task: Task) -> tuple[int, int]:
        """The same of one task, with those that it added; of another peer's, with all attempts."""
        same = f"{(task.key or '').rpartition(':')[0]}:" if task.options.keeper else None
        rows = self._db.read_cached(
            "WITH RECURSIVE tree (n, id) AS"
            " (SELECT n, id FROM task WHERE n = ? OR (key >= ? AND key < ?)"
            " UNION SELECT task.n, task.id FROM task JOIN tree ON task.cause = tree.id)"
            " SELECT coalesce(sum(tokens), 0), coalesce(sum(micros), 0) FROM session"
            " WHERE task IN (SELECT n FROM tree)",
            *(task.row_id, same, same and f"{same}\x7f"),
        )
        return rows[0][0], rows[0][1]

    def record_finish_day(self, day: int) -> None:
        """What is over by this day of the home's life, which no wrong clock changes."""
        self._db.write(f"UPDATE task SET day = ? WHERE {_FINISHED} AND day IS NULL", day)

    def list_prunable(self, day: int) -> list[Task]:
        """What was over by a day of the home's life, unless something still waits for it."""
        rows = self._db.read(
            f"{_SELECT_TASKS} WHERE {_FINISHED} AND day <= ? AND NOT EXISTS"
            " (SELECT 1 FROM task_after JOIN task AS later ON later.n = task_after.task WHERE"
            " before = task.n AND later.state NOT IN ('done', 'failed', 'cancelled'))",
            day,
        )
        return [Task(*row) for row in rows]

    def delete(self, finished: Iterable[Task]) -> None:
        """Let go of these; what their agents used up stays on the bill."""
        numbers = [(one.row_id,) for one in finished]
        for sql in (
            "DELETE FROM task_after WHERE before = ?1 OR task = ?1",
            "DELETE FROM task_note WHERE task = ?",
            "DELETE FROM task WHERE n = ?",
        ):
            self._db.write_many(sql, numbers)
