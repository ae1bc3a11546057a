"""Describe an agent's routines, with the reason why one cannot run (ROUTINE-7)."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from peer.agents.definition.config import load_agent_config
from peer.agents.routines.runs import OpenRun, explain_skip, is_idle_heartbeat, list_open_runs
from peer.agents.routines.slots import find_run_ms
from peer.agents.routines.store import RoutineStore, StoredRoutine
from peer.agents.turns.limits import find_obstacle, list_limited_events
from peer.agents.turns.store import Cause, TurnStore
from peer.home import marks
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer
from peer.home.schedule import describe_schedule, load_zone
from peer.home.storage import state_keys
from peer.home.text import TypedRow, format_count, format_timestamp, one_line
from peer.trust.governance.authorization import get_authorization
from soma_protocol import limits

if TYPE_CHECKING:
    from peer.agents.turns.sight import Sight

MAX_LATENESS_MS = 3 * marks.JOB_INTERVAL_MS
_LINE_CHARS = 120
_UNAPPROVED = "it waits for the owner's approval; see `peer approve`"
_SET_ASIDE = "a run has been set aside"


class RoutineStatus(TypedRow):
    """A routine or a reminder of an agent. Times are in UTC, such as `2026-11-21T09:00:00Z`.

    Attributes:
        name: Its name.
        text: The request for its turns.
        every: Its interval or cron expression, or "".
        when: Its condition, or "".
        watch: The folder that it watches, or "".
        mail: The mailbox and the folder that it watches, or "".
        zone: Its own time zone, or "".
        engines: Its own engines, or none.
        set_by: `owner`, `agent`, or `default` for the heartbeat that the owner has not set. A
            reminder is set by the agent and has no `every`.
        next_at: The time of its next run or poll, or None. The default heartbeat has none without a
            goal or a checklist.
        last_run_at: The start of its latest turn, or None.
        problem: The reason why it cannot run, with the fix, or "".
    """

    name: str
    text: str
    every: str
    when: str
    watch: str
    mail: str
    zone: str
    engines: list[str]
    set_by: str
    next_at: str | None
    last_run_at: str | None
    problem: str


def list_routines(agent: LocalPeer, sight: Sight | None = None) -> list[RoutineStatus]:
    """Return the routines and reminders of an agent of this machine, sorted by name.

    With the `sight` of a confined turn, these are only those that its request has set.
    """
    return [
        describe_routine(agent, routine)
        for routine in agent.home[RoutineStore].list_all()
        if sight is None or find_setting_request(agent, routine) == sight.request_id
    ]


def find_setting_request(agent: LocalPeer, routine: StoredRoutine) -> str:
    """Return the id of the request whose turn has set a routine or reminder, or ""."""
    if routine.request_id or routine.set_by != "agent":
        return routine.request_id
    turn_id = routine.name.removeprefix("routine-").partition("-")[0]
    turn = agent.home[TurnStore].find_turn(int(turn_id)) if turn_id.isdecimal() else None
    return turn.request_id if turn else ""


def describe_routine(agent: LocalPeer, routine: StoredRoutine) -> RoutineStatus:
    """Return the status of one routine or reminder."""
    next_ms = routine.next_at and find_run_ms(agent, routine, routine.next_at)
    last_ms = agent.home[RoutineStore].get_last_run_ms(routine.name)
    open_runs = list_open_runs(agent, routine.name)
    problem = ""
    if not routine.is_approved:
        problem = _UNAPPROVED
    elif next_ms or open_runs or routine.watch or routine.mail:
        problem = find_agent_problem(agent) or _find_own_problem(agent, routine, open_runs)
        if any(open_run.cause.state in ("failed", "held") for open_run in open_runs):
            problem = problem or f"{_SET_ASIDE}; see `peer request list {agent.name}`"
        problem = problem or _find_scheduler_problem(agent, routine)
    defined = load_agent_config(agent.home).get_routine(routine.name)
    return RoutineStatus(
        name=routine.name,
        text=routine.text,
        every=routine.every,
        when=routine.when,
        watch=routine.watch,
        mail=routine.mail,
        zone=defined.zone,
        engines=list(defined.engines),
        set_by=routine.set_by,
        next_at=format_timestamp(next_ms) if next_ms else None,
        last_run_at=format_timestamp(last_ms) if last_ms else None,
        problem=problem,
    )


def find_agent_problem(agent: LocalPeer) -> str:
    """Return why none of an agent's routines can run now, or ""."""
    if not get_authorization(agent).may_act:
        return "the agent is halted or not admitted; see `peer status`"
    obstacle = find_obstacle(agent)
    return obstacle and f"the agent takes no turns: {obstacle}"


def _find_own_problem(
    agent: LocalPeer, routine: StoredRoutine, open_runs: Sequence[OpenRun]
) -> str:
    """Return a problem of one routine. Its first clause quotes no output and no file's name."""
    if routine.condition_error:
        return f"its condition fails: {routine.condition_error}"
    if routine.folder_error:
        return routine.folder_error
    for open_run in open_runs:
        if error := _find_engine_error(agent, open_run.cause):
            return f"its engine is unavailable: {error}"
    for cause, reason in list_limited_events(agent) if open_runs else ():
        if cause.routine == routine.name:
            count = agent.home.state.get(state_keys.MAIL_BACKLOG[routine.name])
            backlog = f"; the server has {format_count(count, 'more mail')}" if count else ""
            return f"{reason}{backlog}"
    waiting = [open_run for open_run in open_runs if open_run.cause.state == "waiting"]
    if routine.every and not routine.when and (reason := explain_skip(waiting)):
        return f"its slots are skipped, because {reason}"
    return ""


def _find_engine_error(agent: LocalPeer, cause: Cause) -> str:
    """Return the error for which a run waits for its routine's own engines, or ""."""
    if cause.state != "pending" or not cause.due_at or cause.journal_id is None:
        return ""
    if not load_agent_config(agent.home).get_routine(cause.routine).engines:
        return ""
    turns = agent.home[TurnStore].list_journal_turns(cause.journal_id)
    ended = [turn for turn in turns if turn.outcome != "running"]
    return ended[-1].error if ended and ended[-1].is_postponed else ""


def _find_scheduler_problem(agent: LocalPeer, routine: StoredRoutine) -> str:
    host_folder = find_host_folder(agent.folder)
    if host_folder is None or not (routine.next_at or routine.watch or routine.mail):
        return ""
    if not (marks.has_mark(host_folder, marks.SCHEDULED) or marks.is_served(host_folder)):
        return "no scheduler starts it; run `peer config schedule 5m`"
    is_overdue = 0 < routine.next_at < agent.clock.wall_ms() - MAX_LATENESS_MS
    if is_overdue and get_authorization(agent).may_act:  # A halted agent's ticks start no run.
        return "it is overdue, because no tick has run; see `peer doctor`"
    return ""


def summarize_problems(agent: LocalPeer) -> str:
    """Return one line about the routines that cannot run, or "". Every member may read it.

    It leaves out the problems that have their own report: approvals, and runs that are set aside.
    """
    open_runs = list_open_runs(agent)
    names: dict[str, list[str]] = {}
    for routine in agent.home[RoutineStore].list_all():
        own_runs = [open_run for open_run in open_runs if open_run.run.routine == routine.name]
        problem = _find_own_problem(agent, routine, own_runs).partition(": ")[0]
        is_due = routine.poll_at or any(open_run.cause.state == "pending" for open_run in own_runs)
        if is_due and not any(open_run.is_active for open_run in own_runs) and find_obstacle(agent):
            problem = "it is due, but the agent takes no turns"
        if routine.set_by != "default":
            problem = problem or _find_scheduler_problem(agent, routine).partition(";")[0]
        if problem and not is_idle_heartbeat(agent, routine):
            names.setdefault(problem, []).append(routine.name)
    lines = [f"{', '.join(group)} ({problem})" for problem, group in names.items()]
    return one_line("; ".join(lines), limits.line_chars_max)


def format_local_time(agent: LocalPeer, timestamp: str | int, zone: str = "") -> str:
    """Format a UTC timestamp, or wall-clock milliseconds, as `Friday, 2026-11-20 09:00 CET`."""
    zone = zone or agent.settings.schedule.zone
    if isinstance(timestamp, str):
        moment = datetime.fromisoformat(timestamp)
    else:
        moment = datetime.fromtimestamp(timestamp // 1000, UTC)
    return f"{moment.astimezone(load_zone(zone)):%A, %Y-%m-%d %H:%M %Z}"


def format_routine(agent: LocalPeer, row: RoutineStatus) -> str:
    """Return one line about a routine for a model. It must be quoted."""
    details = [
        "yours" if row.set_by == "agent" else "your owner's",
        row.every and describe_schedule(row.every),
        row.next_at and f"next on {format_local_time(agent, row.next_at, row.zone)}",
        row.problem,
    ]
    text = one_line(row.text, _LINE_CHARS)
    return f"{row.name} ({', '.join(filter(None, details))}): {text}"
