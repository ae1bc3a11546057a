"""Tasks, what they wait for, what was said to them, and the sessions of agents that did them.

Rules: a state changes only as `protocol.tasks` says, and only from the one that the caller saw: who
comes too late changes nothing, and is told so. What ends a task and what that means for others is
one transaction. Writers stand inside one. Times are ms since 1970 by this machine's clock; that it
was set back holds nothing up (`ready`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from peer.storage.database import Database
from peer.storage.task_options import Options
from protocol import tasks
from protocol.errors import NotFoundError, UsageError
from protocol.tasks import Event, Lifecycle, State

_SET_BACK_MS = 60_000  # by so much may two clocks of one machine's life differ
_USED_MAX = 10**10  # by one session, whatever another peer says: sums have to fit into JSON


class Task(NamedTuple):
    """A row of `task`; see the schema."""

    n: int
    id: str
    key: str | None
    text: str
    method: str
    said: str
    priority: int
    state: State
    waits: int
    held: int
    not_before: int
    since: int
    attempt: int
    tries: int
    cuts: int
    slot: int | None
    cause: str | None
    depth: int
    result: str | None
    made: str
    why: str
    added_at: int
    worker: str | None

    @property
    def options(self) -> Options:
        """How it is to be done."""
        return Options.of_text(self.said)

    @property
    def grant(self) -> str:
        """`ID:ATTEMPT`, as whoever keeps it calls it."""
        is_mine = not self.options.keeper
        return f"{self.id}:{self.attempt}" if is_mine else (self.key or "").partition("/")[2]

    @property
    def is_over(self) -> bool:
        """Whether nothing more will happen by itself."""
        return self.state in tasks.OVER


class Note(NamedTuple):
    """Something said to whoever does a task."""

    n: int
    sender: str
    text: str
    at: int
    told: int


class Session(NamedTuple):
    """One life of an agent; see the schema."""

    n: int
    task: int
    attempt: int
    engine: str
    model: str
    handle: str | None
    began: int
    ended: int | None
    tokens: int
    micros: int
    why: str
    state: Lifecycle


class Bill(NamedTuple):
    """What an agent used up; the labels of its task are known for as long as that is kept."""

    engine: str
    model: str
    labels: tuple[str, ...]
    tokens: int
    micros: int


_COLUMNS = (
    "n, id, key, text, method, options, priority, state, waits, held, not_before, since, attempt,"
    " tries, cuts, slot, cause, depth, result, made, why, added_at, worker"
)
_TASK = f"SELECT {_COLUMNS} FROM task"
_WAITS = (  # a report waits until the others are over, anything else until they are done
    "waits = (SELECT count(*) FROM task_after AS link JOIN task AS other ON other.n = link.before"
    " WHERE link.task = task.n AND other.state <> 'done'"
    " AND NOT (task.method = 'aggregate' AND other.state IN ('failed', 'cancelled')))"
)
_MINE = "state = 'open' AND worker IS NULL"
_FOREIGN = "json_extract(options, '$.keeper') IS NOT NULL"
_OVER = "state IN ('done', 'failed', 'cancelled')"  # in the words of the index `task_over`
_LABELLED = "(? = '' OR EXISTS (SELECT 1 FROM json_each(options, '$.labels') WHERE value = ?))"
_AFRESH = {"tries": 0, "cuts": 0, "result": None, "made": "{}", "why": "", "not_before": 0}
_ENDED = {"failed": "failed", "cancelled": "was stopped"}
_SESSION = (
    "SELECT n, task, attempt, engine, model, handle, began, ended, tokens, micros, why, state"
    " FROM session"
)


class Tasks:
    """The tables `task`, `task_after`, `task_note` and `session`."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def add(
        self, id_: str, text: str, method: str, options: Options, now: int, *,
        key: str | None = None, priority: int = 2, after: Sequence[Task] = (), not_before: int = 0,
        held: bool = False, cause: str | None = None, depth: int = 0, worker: str | None = None,
    ) -> Task:  # fmt: skip
        """A new task. `held`: it waits for a steward's yes, too; `worker`: it is with somebody."""
        state: State = "waiting" if held or not_before > now else "open"
        n = self._db.insert(
            "INSERT INTO task (id, key, text, method, options, priority, state, waits, held,"
            " not_before, since, cause, depth, added_at, worker)"
            " VALUES (?, ?, ?, ?, ?, ?, ?, 0, ?, ?, ?, ?, ?, ?, ?)",
            *(id_, key, text, method, options.as_text(), priority),
            *("scheduled" if options.every else state, held, not_before, now, cause, depth, now),
            "" if options.for_others else worker,
        )
        if after:
            rows = [(one.n, n) for one in after]
            self._db.write_many("INSERT OR IGNORE INTO task_after VALUES (?, ?)", rows)
            self._db.write(f"UPDATE task SET {_WAITS} WHERE n = ?", n)
            self._db.write("UPDATE task SET state = 'waiting' WHERE n = ? AND waits > 0", n)
        return self.of(n)

    def given(self, grants: str) -> Task | None:
        """The last task whose key begins so: an earlier attempt at the same task of somebody."""
        row = self._db.one(
            f"{_TASK} WHERE key >= ? AND key < ? ORDER BY n DESC LIMIT 1", grants, grants + "\x7f"
        )
        return None if row is None else Task(*row)

    def called(self, prefix: str) -> list[Task]:
        """Up to two tasks of others whose id over there begins so."""
        sql = f"{_TASK} WHERE {_FOREIGN} AND instr(key, ?) LIMIT 2"
        return [Task(*row) for row in self._db.read(sql, f"/{prefix}")] if prefix else []

    def give_again(self, task: Task, key: str, cause: str, options: Options, now: int) -> None:
        """Go on with a task of somebody else, under the key of a later attempt."""
        self._db.write(
            "UPDATE task SET key = ?, cause = ?, options = ? WHERE n = ?",
            *(key, cause, options.as_text(), task.n),
        )
        self.move(task, "given again", now, **_AFRESH, day=None)

    def get(self, prefix: str) -> Task:
        """The task whose id begins so; NotFoundError, UsageError where several do."""
        rows = self._db.read(
            f"{_TASK} WHERE id >= ? AND id < ? ORDER BY id LIMIT 2", prefix, prefix + "\x7f"
        )
        if not rows or not prefix:
            raise NotFoundError(
                f"no task {prefix[:40]!r} is here; `peer tasks --all` lists them, and --as NAME"
                " those of another peer"
            )
        if len(rows) > 1:
            raise UsageError(f"several tasks begin with {prefix}; type more of the id")
        return Task(*rows[0])

    def has(self, id_: str) -> bool:
        """Whether a task is here."""
        return self._db.one("SELECT 1 FROM task WHERE id = ?", id_) is not None

    def of_key(self, key: str) -> Task | None:
        """The task that was added with this key."""
        row = self._db.one(f"{_TASK} WHERE key = ?", key)
        return None if row is None else Task(*row)

    def of(self, n: int) -> Task:
        """A task by its number, as it is now."""
        return Task(*self._db.read(f"{_TASK} WHERE n = ?", n)[0])

    def some(self, states: Iterable[State], label: str = "", limit: int = -1) -> list[Task]:
        """Tasks in these states, of a label where one is named; the newest first."""
        marks = ", ".join(f"'{one}'" for one in states)
        rows = self._db.read(
            f"{_TASK} WHERE state IN ({marks}) AND {_LABELLED} ORDER BY n DESC LIMIT ?",
            *(label, label, limit),
        )
        return [Task(*row) for row in rows]

    def lately(self, since: int) -> list[Task]:
        """What was done since then, and what is still to be done; the newest first."""
        where = "(state = 'done' AND since >= ?) OR state IN ('waiting', 'open', 'running')"
        rows = self._db.read(f"{_TASK} WHERE {where} ORDER BY n DESC", since)
        return [Task(*row) for row in rows]

    def counts(self, label: str = "") -> dict[str, int]:
        """State → how many tasks are in it, of a label where one is named."""
        sql = f"SELECT state, count(*) FROM task WHERE {_LABELLED} GROUP BY state"
        return {row[0]: row[1] for row in self._db.held(sql, label, label)}

    def ended_since(self, at: int) -> dict[str, int]:
        """How many were done and how many failed since then, by state."""
        rows = self._db.held(
            f"SELECT state, count(*) FROM task WHERE {_OVER} AND since >= ?"
            " AND state <> 'cancelled' GROUP BY state",
            at,
        )
        return {row[0]: row[1] for row in rows}

    def next_ms(self, now: int) -> int | None:
        """When the time comes of what waits for nothing else; now, if the clock was set back."""
        rows = self._db.held(
            "SELECT min(not_before), max(since) FROM task WHERE state = 'waiting'"
            " AND waits + held = 0 UNION ALL"
            " SELECT min(not_before), max(since) FROM task WHERE state = 'scheduled'"
        )
        return min(
            (now if since > now + _SET_BACK_MS else at for at, since in rows if at is not None),
            default=None,
        )

    def ready(self, now: int) -> int:
        """Open whatever waits for nothing but a time that has come; returns how many.

        Where the clock was set back since it began to wait, that time counts as come.
        """
        return self._db.write(
            "UPDATE task SET state = 'open', since = ? WHERE state = 'waiting' AND waits + held = 0"
            " AND (not_before <= ? OR since > ?)",
            *(now, now, now + _SET_BACK_MS),
        )

    def scheduled(self) -> list[Task]:
        """What comes again and again."""
        return [Task(*row) for row in self._db.read(f"{_TASK} WHERE state = 'scheduled'")]

    def is_next(self, coming: Task) -> bool:
        """Whether one of what comes again and again waits for its turn, and for no steward."""
        sql = "SELECT 1 FROM task WHERE cause = ? AND state IN ('waiting', 'open') AND held = 0"
        return self._db.one(sql, coming.id) is not None

    def reschedule(self, n: int, at: int, now: int) -> None:
        """When the next of its tasks is added."""
        self._db.write("UPDATE task SET not_before = ?, since = ? WHERE n = ?", at, now, n)

    def is_one_open(self) -> bool:
        """Whether a task waits for a worker."""
        return self._db.one(f"SELECT 1 FROM task WHERE {_MINE} LIMIT 1") is not None

    def claim(self, slot: int, now: int) -> Task | None:
        """Give the most urgent open task, of these the oldest, to a worker; None: there is none."""
        row = self._db.one(f"SELECT n FROM task WHERE {_MINE} ORDER BY priority, n LIMIT 1")
        if row is None:
            return None
        self._db.write(
            "UPDATE task SET state = 'running', attempt = attempt + 1, slot = ?, since = ?"
            " WHERE n = ?",
            *(slot, now, *row),
        )
        return self.of(*row)

    def waiting_for_own(self) -> int:
        """How many are being done while something that their agents added is not over."""
        rows = self._db.held(
            "SELECT count(*) FROM task WHERE state = 'running' AND EXISTS"
            " (SELECT 1 FROM task AS own WHERE own.cause = task.id"
            " AND own.state IN ('waiting', 'open', 'running'))"
        )
        return int(rows[0][0])

    def running(self, slot: int | None = None) -> list[Task]:
        """What workers are at; with `slot` what that one is, or was before it died."""
        rows = self._db.read(
            f"{_TASK} WHERE state = 'running' AND worker IS NULL AND (? IS NULL OR slot = ?)"
            " ORDER BY slot, n",
            *(slot, slot),
        )
        return [Task(*row) for row in rows]

    def for_others(self) -> list[Task]:
        """What waits for somebody else to do it, the most urgent first."""
        sql = f"{_TASK} WHERE state = 'open' AND worker = '' ORDER BY priority, n"
        return [Task(*row) for row in self._db.read(sql)]

    def with_others(self) -> list[Task]:
        """What others are at."""
        sql = f"{_TASK} WHERE state = 'running' AND worker IS NOT NULL ORDER BY n"
        return [Task(*row) for row in self._db.read(sql)]

    def of_others(self) -> list[Task]:
        """What I was given and have not ended."""
        kept = f"{_FOREIGN} AND (state <> 'open' OR worker IS NULL)"
        rows = self._db.held(f"{_TASK} WHERE NOT {_OVER} AND {kept} ORDER BY n")
        return [Task(*row) for row in rows]

    def begun(self) -> int:
        """How many tasks are being done here, or could be if there was a slot."""
        sql = f"SELECT count(*) FROM task WHERE ({_MINE}) OR (state = 'running' AND worker IS NULL)"
        return int(self._db.held(sql)[0][0])

    def keep(self, task: Task, worker: str | None = None) -> None:
        """Let workers here do what is for others, too; with `worker`, somebody is to have it."""
        self._db.write("UPDATE task SET worker = ? WHERE n = ? AND state = 'open'", worker, task.n)

    def give(self, task: Task, worker: str, now: int) -> bool:
        """Let somebody else do an open task; False: it changed meanwhile."""
        return bool(
            self._db.write(
                "UPDATE task SET state = 'running', attempt = attempt + 1, worker = ?, since = ?"
                " WHERE n = ? AND state = 'open' AND attempt = ?",
                *(worker, now, task.n, task.attempt),
            )
        )

    def move(self, task: Task, event: Event, now: int, **more: object) -> bool:
        """Something happens to a task as the caller saw it; `more` are other columns.

        False: it is at another attempt, or in another state by now, and nothing changed.
        """
        state = tasks.after(task.state, event)
        if state is None:
            return False
        usual = {"slot": None, "worker": "" if task.options.for_others else None}
        more = usual | more
        columns = "".join(f", {name} = ?" for name in more)
        touched = self._db.write(
            f"UPDATE task SET state = ?, since = ?{columns}"
            " WHERE n = ? AND state = ? AND attempt = ?",
            *(state, now, *more.values(), task.n, task.state, task.attempt),
        )
        if touched and state in tasks.OVER:
            self._release(task, state, now)
        return bool(touched)

    def _release(self, task: Task, state: State, now: int) -> None:
        """What waits for a task that is over goes on, or will never be done either."""
        if not self._recount(task):
            return
        if state != "done":
            why = f"{task.id[:8]}, which it waits for, {_ENDED[state]}"
            for one in self._waiting_for(task, "waiting"):
                if one.method != "aggregate":  # which says what is missing
                    self.move(one, "given up", now, why=why)
        self.ready(now)

    def _recount(self, task: Task) -> int:
        """Count anew what those wait for that wait for a task; returns how many there are."""
        return self._db.write(
            f"UPDATE task SET {_WAITS} WHERE n IN (SELECT task FROM task_after WHERE before = ?)",
            task.n,
        )

    def _waiting_for(self, task: Task, state: State) -> list[Task]:
        rows = self._db.read(
            f"{_TASK} WHERE n IN (SELECT task FROM task_after WHERE before = ?) AND state = ?",
            *(task.n, state),
        )
        return [Task(*row) for row in rows]

    def retry(self, task: Task, now: int) -> bool:
        """Once more, with all tries, and with it what failed only because it waited for it.

        False: it is not over.
        """
        if not self.move(task, "retried", now, **_AFRESH, day=None):
            return False
        if task.options.every:
            self._db.write("UPDATE task SET state = 'scheduled' WHERE n = ?", task.n)
        self._recount(task)
        # It may never have begun, and a report was about to: what they wait for comes first.
        self._db.write(
            "UPDATE task SET state = 'waiting' WHERE state = 'open' AND waits + held > 0"
        )
        for one in self._waiting_for(task, "failed"):
            lost = [other for other in self.before(one) if other.state in ("failed", "cancelled")]
            if one.waits and not lost:
                self.retry(one, now)
        return True

    def allow(self, id_: str, now: int) -> None:
        """A task waits for a steward no more."""
        self._db.write("UPDATE task SET held = 0 WHERE id = ?", id_)
        self.ready(now)

    def is_held(self, id_: str) -> bool:
        """Whether a task waits for a steward's yes."""
        sql = "SELECT 1 FROM task WHERE id = ? AND state = 'waiting' AND held = 1"
        return self._db.one(sql, id_) is not None

    def refuse(self, id_: str, why: str, now: int) -> None:
        """A steward said no to it, or nothing; whoever tries it again asks again."""
        if self.is_held(id_):
            self.move(self.get(id_), "given up", now, held=0, why=why)

    def refused(self) -> list[Task]:
        """Tasks of others that stewards forbade before anybody tried them, and nobody told so."""
        sql = f"{_TASK} WHERE state = 'failed' AND tries = 0 AND {_FOREIGN}"
        return [Task(*row) for row in self._db.held(sql)]

    def note_told(self, task: Task) -> None:
        """Whoever wanted a refused task knows of it."""
        self._db.write("UPDATE task SET tries = 1 WHERE n = ?", task.n)

    def hand_in(self, id_: str, attempt: int, result: str | None, made: str) -> bool:
        """An agent says what came of it, or left what it `made`; False: this attempt is over."""
        return bool(
            self._db.write(
                "UPDATE task SET result = ?, made = ? WHERE id = ? AND attempt = ?"
                " AND state = 'running'",
                *(result, made, id_, attempt),
            )
        )

    def count_of(self, prefix: str, since: int) -> int:
        """How many tasks whose keys begin so were added since then, and not stopped."""
        row = self._db.one(
            "SELECT count(*) FROM task WHERE key >= ? AND key < ? AND added_at >= ?"
            " AND state <> 'cancelled'",
            *(prefix, prefix + "\x7f", since),
        )
        return 0 if row is None else int(row[0])

    def causes(self, task: Task) -> list[Task]:
        """A task, the one that added it, and so on."""
        found = [task]
        while found[-1].cause is not None:
            rows = self._db.held(f"{_TASK} WHERE id = ?", found[-1].cause)
            if not rows:
                break
            found.append(Task(*rows[0]))
        return found

    def added_by(self, task: Task) -> list[Task]:
        """The tasks that its agent added, oldest first."""
        rows = self._db.read(f"{_TASK} WHERE cause = ? ORDER BY n", task.id)
        return [Task(*row) for row in rows]

    def before(self, task: Task) -> list[Task]:
        """What a task waits for, or waited for, oldest first."""
        rows = self._db.read(
            f"{_TASK} WHERE n IN (SELECT before FROM task_after WHERE task = ?) ORDER BY n", task.n
        )
        return [Task(*row) for row in rows]

    def tell(self, task: Task, sender: str, text: str, now: int) -> None:
        """Say something to whoever does a task."""
        self._db.write(
            "INSERT INTO task_note (task, sender, text, at) VALUES (?, ?, ?, ?)",
            *(task.n, sender, text, now),
        )

    def notes(self, task: Task, *, untold: bool = False) -> list[Note]:
        """What was said to it, oldest first; `untold`: what its agent does not have yet."""
        rows = self._db.held(
            "SELECT n, sender, text, at, told FROM task_note WHERE task = ? AND told <= ?"
            " ORDER BY n",
            *(task.n, 0 if untold else 1),
        )
        return [Note(*row) for row in rows]

    def told(self, notes: Iterable[Note]) -> None:
        """Its agent has these."""
        self._db.write_many(
            "UPDATE task_note SET told = 1 WHERE n = ?", [(one.n,) for one in notes]
        )

    def begin(self, task: Task, engine: str, model: str, handle: str | None, now: int) -> int:
        """An agent begins, or goes on with the session `handle`; returns the number of the row."""
        return self._db.insert(
            "INSERT INTO session (task, attempt, engine, model, handle, began)"
            " VALUES (?, ?, ?, ?, ?, ?)",
            *(task.n, task.attempt, engine, model, handle, now),
        )

    def heard(self, session: int, handle: str | None, tokens: int, micros: int) -> None:
        """What is known of a session by now: its name, and what it used up in all."""
        self._db.write(
            "UPDATE session SET handle = coalesce(?, handle), tokens = ?, micros = ? WHERE n = ?",
            *(handle, min(tokens, _USED_MAX), min(micros, _USED_MAX), session),
        )

    def became(self, session: int, state: Lifecycle) -> None:
        """What its last event made of an agent."""
        self._db.write("UPDATE session SET state = ? WHERE n = ?", state, session)

    def hurry(self, now: int) -> None:
        """Whatever waits for a time waits for that no more."""
        self._db.write("UPDATE task SET not_before = 0 WHERE state = 'waiting'")
        self.ready(now)

    def end(self, session: int, why: str, at: int | None) -> None:
        """An agent ended; `why` is empty where it came to its end. None: it was interrupted."""
        self._db.write("UPDATE session SET ended = ?, why = ? WHERE n = ?", at, why, session)

    def spent_by_day(self, since: int) -> dict[str, int]:
        """Day as this machine counts it (`2026-12-21`) → millionths of a dollar."""
        rows = self._db.read(
            "SELECT date(began / 1000, 'unixepoch', 'localtime'), sum(micros) FROM session"
            " WHERE began >= ? GROUP BY 1",
            since,
        )
        return {row[0]: row[1] for row in rows}

    def sessions(self, task: Task) -> list[Session]:
        """The agents that were at a task, oldest first."""
        rows = self._db.read(f"{_SESSION} WHERE task = ? ORDER BY n", task.n)
        return [Session(*row) for row in rows]

    def spent(self, since: int, *, guests: bool = True) -> tuple[int, int]:
        """(tokens, millionths of a dollar) of sessions since then; `guests`: also for others."""
        rows = self._db.held(
            "SELECT coalesce(sum(tokens), 0), coalesce(sum(micros), 0) FROM session"
            f" WHERE began >= ? AND (? OR task NOT IN (SELECT n FROM task WHERE {_FOREIGN}))",
            *(since, guests),
        )
        return rows[0][0], rows[0][1]

    def bills(self, since: int) -> list[Bill]:
        """What each session used up that began since then."""
        rows = self._db.read(
            "SELECT engine, model, options, tokens, micros FROM session LEFT JOIN task"
            " ON task.n = session.task WHERE began >= ?",
            since,
        )
        return [
            Bill(engine, model, Options.of_text(said or "{}").labels, tokens, micros)
            for engine, model, said, tokens, micros in rows
        ]

    def spent_on(self, task: Task) -> tuple[int, int]:
        """The same of one task, with those that it added; of another peer's, with all attempts."""
        same = f"{(task.key or '').rpartition(':')[0]}:" if task.options.keeper else None
        rows = self._db.held(
            "WITH RECURSIVE tree (n, id) AS"
            " (SELECT n, id FROM task WHERE n = ? OR (key >= ? AND key < ?)"
            " UNION SELECT task.n, task.id FROM task JOIN tree ON task.cause = tree.id)"
            " SELECT coalesce(sum(tokens), 0), coalesce(sum(micros), 0) FROM session"
            " WHERE task IN (SELECT n FROM tree)",
            *(task.n, same, same and f"{same}\x7f"),
        )
        return rows[0][0], rows[0][1]

    def note_over(self, day: int) -> None:
        """What is over by this day of the home's life, which no wrong clock changes."""
        self._db.write(f"UPDATE task SET day = ? WHERE {_OVER} AND day IS NULL", day)

    def old(self, day: int) -> list[Task]:
        """What was over by a day of the home's life, unless something still waits for it."""
        rows = self._db.read(
            f"{_TASK} WHERE {_OVER} AND day <= ? AND NOT EXISTS"
            " (SELECT 1 FROM task_after JOIN task AS later ON later.n = task_after.task WHERE"
            " before = task.n AND later.state NOT IN ('done', 'failed', 'cancelled'))",
            day,
        )
        return [Task(*row) for row in rows]

    def forget(self, old: Iterable[Task]) -> None:
        """Let go of these; what their agents used up stays on the bill."""
        numbers = [(one.n,) for one in old]
        for sql in (
            "DELETE FROM task_after WHERE before = ?1 OR task = ?1",
            "DELETE FROM task_note WHERE task = ?", "DELETE FROM task WHERE n = ?",
        ):  # fmt: skip
            self._db.write_many(sql, numbers)
