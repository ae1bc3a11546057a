"""Store each run of an engine, for a turn or a task. Every total and budget is a query here.

A run is stored when it starts, and its usage while it runs, so a killed run still counts. It keeps
the names under which it is booked, because it outlives its turn or task. It is dated at its end, or
at its start if it has none.

A peer also keeps the usage that others report for its work, with that worker's address in place of
the engine. Only the peer that ran an engine reports the run, so nothing is counted twice.
"""

from __future__ import annotations

import json

from peer.home.storage import state_keys
from peer.home.storage.database import Row, Store, make_placeholders
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.records import NamedTuple

REPORTED_DAYS = 35
MAX_USAGE = 10**10  # Caps other peers' reports, so that sums fit into JSON integers.
RUN_SUMS = (
    "CAST(total(tokens) AS INTEGER), CAST(total(micro_usd) AS INTEGER),"
    " CAST(total(charge) AS INTEGER)"
)
RUN_TIME = "coalesce(ended_at, started_at)"  # Must match the indexes of `run`.
_HOURLY_MS = 2 * DAY_MS  # Older usage is added up by day.
# A run that failed or is starting without any usage has not reached a model.
_HAS_REACHED_MODEL = (
    "(tokens OR micro_usd OR charge OR (ended_at AND reason = '' AND instr(engine, '@') = 0))"
)
_SELECT_VALUE = "SELECT value FROM key_value WHERE name = ?"
_IS_UNPRICED = "(charge > 0 OR NOT (micro_usd OR is_free))"
_SELECT_TOTALS = (
    f"SELECT max({RUN_TIME}), sum(tokens), sum(micro_usd), count(*), sum({_IS_UNPRICED}),"
    " CASE WHEN is_pool_run THEN 'pool' ELSE engine END, model, project, labels, is_private,"
    f" submitter, iif(turn_id, '', agent), goal FROM run WHERE {RUN_TIME} BETWEEN ?1 AND ?2"
    f" AND (is_own OR is_pool_run) AND {_HAS_REACHED_MODEL}"
    " GROUP BY 6, 7, 8, 9, 10, 11, 12, 13"
)
_SELECT_USAGE = (
    f"{_SELECT_TOTALS}, {RUN_TIME} - {RUN_TIME} %"
    f" CASE WHEN {RUN_TIME} < ?3 THEN {DAY_MS} ELSE {HOUR_MS} END ORDER BY 1"
)
_SELECT_DAILY_USAGE = (
    f"{_SELECT_TOTALS}, date({RUN_TIME} / 1000, 'unixepoch', 'localtime') ORDER BY 1"
)
_SUM_REQUESTS = (
    f"SELECT request_id, max({RUN_TIME}), {RUN_SUMS} FROM run WHERE +agent = ?1 AND request_id IN"
    f" (SELECT request_id FROM run WHERE agent = ?1 AND {RUN_TIME} > ?2 AND +request_id <> '')"
    " GROUP BY request_id"
)


class RunUsage(NamedTuple):
    """The usage of one or more runs.

    Attributes:
        micro_usd: The known cost, in millionths of a US dollar.
        charge: The part of a budget that the usage without a price has used up, in the same unit.
    """

    tokens: int
    micro_usd: int
    charge: int = 0

    @property
    def spent(self) -> int:
        """The part of a budget that they have used up, in millionths of a dollar."""
        return self.micro_usd + self.charge


class Usage(NamedTuple):
    """The total of the runs that share a period and their names.

    Attributes:
        at_ms: The time of the latest run.
        runs: The number of runs.
        unpriced_runs: The number of them whose cost is unknown.
        model: The engine and its model, or "" if they are unknown.
        project: The name of the client, or else of the repository, or "".
        is_private: Whether the project, the labels and the goal must not be disclosed.
        submitter: The full address of the peer that they ran for, or "" for the local peer.
        agent: The name of the agent whose tasks they served, or "".
        worker: The full address of the other peer that ran them, or "".
    """

    at_ms: int
    tokens: int
    micro_usd: int
    runs: int
    unpriced_runs: int
    model: str = ""
    project: str = ""
    labels: tuple[str, ...] = ()
    is_private: bool = False
    submitter: str = ""
    agent: str = ""
    goal: str = ""
    worker: str = ""


def get_period_start(at_ms: int, now_ms: int) -> int:
    """Return the start of the hour, or for older usage of the day, in which a run is reported."""
    return at_ms - at_ms % (HOUR_MS if at_ms >= _get_hourly_start(now_ms) else DAY_MS)


def _get_hourly_start(now_ms: int) -> int:
    return (now_ms - _HOURLY_MS) // DAY_MS * DAY_MS


def _load_usage(row: Row) -> Usage:
    engine, model, project, labels, is_private, *owners = row[5:]
    names = f"{engine} {model}".rstrip(), project, tuple(labels.split()), bool(is_private)
    return Usage._make([*row[:5], *names, *owners, engine if "@" in engine else ""])


class UsageStore(Store):
    """The table `run`. Writes require a transaction."""

    def add_run(self, engine: str, model: str, now_ms: int, **columns: object) -> int:
        """Store the start of a run, with further columns, and return its row id."""
        columns |= {"engine": engine, "model": model, "started_at": now_ms}
        values = [*columns.values()]
        sql = f"INSERT INTO run ({', '.join(columns)}) VALUES ({make_placeholders(values)})"
        return self._db.insert(sql, *values)

    def update_run(self, run_id: int, session_id: str | None, usage: RunUsage) -> None:
        """Store a run's total usage, and its engine's session id unless that is None."""
        self._change_runs(
            "session_id = coalesce(?, session_id), tokens = ?, micro_usd = ?, charge = ?"
            " WHERE row_id = ?",
            session_id,
            *(min(amount, MAX_USAGE) for amount in usage),
            run_id,
        )

    def mark_run_free(self, run_id: int) -> None:
        """Record that a run's cost of zero was reported, and is not merely unknown."""
        self._change_runs("is_free = 1 WHERE row_id = ?", run_id)

    def set_run_model(self, run_id: int, model: str) -> None:
        """Record the model that a run's engine, or its remote worker, has reported."""
        changes = "requested_model = coalesce(requested_model, model), model = ?"
        self._change_runs(f"{changes} WHERE row_id = ?", model, run_id)

    def set_run_state(self, run_id: int, state: str) -> None:
        """Record a run's latest lifecycle state."""
        self._db.write("UPDATE run SET state = ? WHERE row_id = ?", state, run_id)

    def end_run(self, run_id: int, reason: str, ended_at: int | None) -> None:
        """Record the end of a run.

        Args:
            run_id: The run's row id.
            reason: The reason for a failure, or "" if it ended normally.
            ended_at: The end time, or None if it was interrupted and can be resumed.
        """
        self._change_runs("ended_at = ?, reason = ? WHERE row_id = ?", ended_at, reason, run_id)

    def rewind_runs(self, now_ms: int) -> None:
        """Date the runs from the future to `now_ms`."""
        changes = "started_at = min(started_at, ?1), ended_at = min(ended_at, ?1)"
        self._change_runs(f"{changes} WHERE {RUN_TIME} > ?1", now_ms)

    def _change_runs(self, clauses: str, *values: object) -> None:
        self._db.write(f"UPDATE run SET {clauses}", *values)
        self._db.write(
            "INSERT INTO key_value VALUES (?, 1) ON CONFLICT DO UPDATE SET value = value + 1",
            state_keys.RUN_REVISION.name,
        )

    def sum_usage(self, since_ms: int) -> RunUsage:
        """Return the usage since a time, without the attempts that this peer only coordinated."""
        sql = f"SELECT {RUN_SUMS} FROM run WHERE {RUN_TIME} >= ? AND is_own"
        return RunUsage(*self._db.read(sql, since_ms)[0])

    def sum_agent_usage(self, agent: str, since_ms: int, until_ms: int) -> RunUsage:
        """Return the usage that is booked to an agent in a period, except that of free runs."""
        sql = f"SELECT {RUN_SUMS} FROM run WHERE agent = ? AND {RUN_TIME} BETWEEN ? + 1 AND ?"
        return RunUsage(*self._db.read(f"{sql} AND NOT is_free", agent, since_ms, until_ms)[0])

    def import_task_usage(self, host: UsageStore, address: str, agent: str, now_ms: int) -> None:
        """Keep an agent's total of each request's tasks on its host, so that its copies have it.

        Args:
            host: The store of the host, which alone reports these runs.
            address: The host's full address.
            agent: The name of the agent, whose store this is.
            now_ms: The current time.
        """
        latest = f"SELECT {RUN_TIME} FROM run WHERE agent = '' ORDER BY 1 DESC LIMIT 1"
        since_ms = min(self._db.read_int(latest), now_ms) - DAY_MS
        columns = "request_id, started_at, tokens, micro_usd, charge"
        source = "FROM run WHERE request_id = ? AND engine = ?"
        for total in host._db.read(_SUM_REQUESTS, agent, since_ms):
            if self._db.read_one(f"SELECT {columns} {source}", total[0], address) != total:
                self._db.write(f"DELETE {source}", total[0], address)
                self._db.write(
                    f"INSERT INTO run ({columns}, engine, model, is_own)"
                    " VALUES (?, ?, ?, ?, ?, ?, '', 0)",
                    *total,
                    address,
                )

    def list_usage(self, since_ms: int, now_ms: int) -> list[Usage]:
        """Return the usage of each period from the one that holds `since_ms`, oldest first."""
        start_ms = get_period_start(since_ms, now_ms)
        is_recent = start_ms >= get_period_start(now_ms - REPORTED_DAYS * DAY_MS, now_ms)
        rows = self._load_totals(now_ms) if is_recent else None
        totals = map(_load_usage, self._read_totals(start_ms, now_ms) if rows is None else rows)
        # A run more than a day ahead ran under a wrong clock, and would count for years.
        return [usage for usage in totals if start_ms <= usage.at_ms <= now_ms + DAY_MS]

    def list_daily_usage(self, since_ms: int, now_ms: int) -> list[Usage]:
        """Return the usage since a time by the days of the local time zone, oldest first."""
        return [*map(_load_usage, self._db.read(_SELECT_DAILY_USAGE, since_ms, now_ms + DAY_MS))]

    def keep_totals(self, now_ms: int) -> None:
        """Store the totals of the reported days, so that reading them needs no run."""
        if self._load_totals(now_ms) is None:
            stamp = self.get_stamp(now_ms)  # This comes first, since a run may end meanwhile.
            start_ms = get_period_start(now_ms - REPORTED_DAYS * DAY_MS, now_ms)
            if rows := self._read_totals(start_ms, now_ms):
                with self._db.atomic():
                    values = state_keys.RUN_TOTALS.name, json.dumps([stamp, rows])
                    self._db.write("REPLACE INTO key_value VALUES (?, ?)", *values)

    def _load_totals(self, now_ms: int) -> list[Row] | None:
        stored = self._db.read_one(_SELECT_VALUE, state_keys.RUN_TOTALS.name)
        stamp, rows = json.loads(stored[0]) if stored else (None, None)
        return rows if stamp == self.get_stamp(now_ms) else None

    def get_stamp(self, now_ms: int) -> list[int]:
        """Return a value that changes whenever the totals may have changed."""
        return [self._db.read_int(_SELECT_VALUE, state_keys.RUN_REVISION.name), now_ms // DAY_MS]

    def _read_totals(self, start_ms: int, now_ms: int) -> list[Row]:
        until_ms = now_ms - now_ms % DAY_MS + 2 * DAY_MS
        return self._db.read_cached(_SELECT_USAGE, start_ms, until_ms, _get_hourly_start(now_ms))
