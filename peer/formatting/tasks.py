"""How tasks look on a terminal."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from peer.cli.invocation import read_wall_clock_ms
from peer.core.text import format_minute
from peer.formatting.messages import format_quoted_text
from peer.formatting.output import (
    ID_CHARS,
    bold,
    dim,
    format_age,
    format_count,
    format_table,
    sanitize_line,
)
from peer.tasks.budgets import format_dollars
from soma_protocol.tasks import FINISHED_STATES

if TYPE_CHECKING:
    from peer.core.text import Row
    from peer.views.models import Task

_COLUMNS = 80
STALE_HEARTBEAT_S = 1_800  # of another peer's heartbeats, before anybody need know
# What a person can do about a task in a state.
_ACTIONS_BY_STATE = {
    "running": ("watch", "tell {} TEXT", "stop"),
    "open": ("watch", "stop"),
    "waiting": ("watch", "stop"),
    "scheduled": ("stop",),
    "review": ("accept", "return {} WHY"),
    "failed": ("retry", "stop"),
    "cancelled": ("retry",),
}


def describe_task_state(task: Task) -> str:
    """What a task is at, in words."""
    begins = f"{format_minute(task.begins)} UTC" if task.begins else ""
    if task.state == "waiting":
        return _describe_waiting(task, begins)
    if task.state == "open":
        return _describe_open(task)
    doing = _LIFECYCLE_TEXTS.get(task.lifecycle or "", "is at it")
    who = f"{sanitize_line(task.who)} {doing}" if task.agent else "is being done"
    if task.who == "you":
        who = "you are at it"
    elif task.heard:
        who += f", last heard of {format_minute(task.heard)} UTC"
    elif "@" in (task.agent or ""):
        who = f"was given to {sanitize_line(task.who)}"
    why = f": {sanitize_line(task.why)}" if task.why else ""
    if task.keeper and task.state == "cancelled":
        return f"is not to be done here any more{why}"
    return _STATE_TEXTS[task.state].format(who=who, begins=begins, why=why)


def _describe_open(task: Task) -> str:
    """Whom a task waits for that can begin."""
    if task.who == "nobody":
        return f"{sanitize_line(task.keeper or '')} wants it done, and nobody who could is free"
    if task.who == "you":
        return f"{sanitize_line(task.keeper or '')} is asked for it, and answers with its next tick"
    is_here = task.who in (task.agent, task.method)
    why = f"; {sanitize_line(task.why)}" if task.why and not is_here else ""
    return f"begins as soon as {'a worker' if is_here else sanitize_line(task.who)} is free{why}"


_LIFECYCLE_TEXTS = {
    "stuck": "seems stuck, and is ended if it stays silent",
    "compacted": "had its context compacted, and was told the task again",
    "dead": "died at it; the next tick lets it go on",
}
_STATE_TEXTS = {
    "scheduled": "comes again and again, next at {begins}",
    "running": "{who}",
    "review": "has a result that waits for you{why}",
    "done": "is done",
    "failed": "failed{why}",
    "cancelled": "was stopped{why}",
}


def _describe_waiting(task: Task, start_time: str) -> str:
    if task.held:
        return "waits for a steward's yes: `peer approvals`"
    if task.waits_for:
        return f"waits for {', '.join(one[:ID_CHARS] for one in task.waits_for)}"
    return (
        f"{sanitize_line(task.why)}; goes on at {start_time}"
        if task.why
        else f"begins at {start_time}"
    )


def format_state_name(state: str) -> str:
    """A state in the words of the commands: `peer task stop` stops a task."""
    return "stopped" if state == "cancelled" else state


def format_task_table(tasks: Sequence[Task]) -> list[str]:
    """A line for each of them."""
    from peer.formatting.terminal import truncate_line

    cells = [
        (
            one.id[:ID_CHARS],
            format_state_name(one.state),
            _format_assignee(one),
            format_age(_seconds_since(one.since)),
            one.text or one.method,
        )
        for one in tasks
    ]
    header = ("ID", "STATE", "WHO", "SINCE", "TASK")
    return [truncate_line(one, _COLUMNS) for one in format_table(header, cells)]


def _format_assignee(task: Task) -> str:
    """Who does a task; of another peer also how long it has been silent, where that is long."""
    if task.lifecycle in (*_LIFECYCLE_TEXTS, "paused"):
        return f"{task.who}, {task.lifecycle}"
    silent = _seconds_since(task.heard) if task.heard else 0
    return f"{task.who}, heard {format_age(silent)}" if silent > STALE_HEARTBEAT_S else task.who


def _seconds_since(timestamp: str) -> float:
    from datetime import datetime

    return max(read_wall_clock_ms() / 1000 - datetime.fromisoformat(timestamp).timestamp(), 0)


def format_task_details(task: Task) -> Iterator[str]:
    """Everything about a task that a person may want to know."""
    more = task.more
    short = task.id[:ID_CHARS]
    yield f"{bold(short)}  {describe_task_state(task)}"
    yield from format_quoted_text(task.text) if task.text else ()
    said = {name: more[name] for name in _DISPLAYED_OPTIONS if name in more}
    how = [task.method, *(name if one is True else f"{name} {one}" for name, one in said.items())]
    how += [f"priority {task.priority}"] if task.priority != 2 else []
    yield f"  how        {sanitize_line(', '.join(how))}"
    yield f"  added      {format_minute(task.added)} UTC"
    if task.keeper:
        yield f"  for        {sanitize_line(task.keeper)}, who calls it {_get_coordinator_task_id(more['key'])}"
    if task.labels:
        yield f"  labels     {sanitize_line(' '.join(task.labels))}"
    for id_ in more["after"]:
        yield f"  after      {id_[:ID_CHARS]}{' (not done yet)' * (id_ in task.waits_for)}"
    for name in more.get("files", ()):
        yield f"  file       {sanitize_line(name)}"
    yield from map(_format_attempt, more["attempts"])
    for note in more["notes"]:
        told = "" if note["told"] else " (not heard yet)"
        sender = f"from {sanitize_line(note['from'])}: " if note["from"] else ""
        yield f"  note       {format_minute(note['at'])} {sender}{sanitize_line(note['text'])}{told}"
    if task.result is not None:
        yield "  result"
        yield from format_quoted_text(task.result)
    for name, value in more["made"].items():
        yield f"  {sanitize_line(name):<9}  {sanitize_line(_format_metadata(name, value))}"
        if name == "check" and value["status"]:
            yield from format_quoted_text(value["said"])
    yield from _format_next_actions(task)


def _get_coordinator_task_id(key: str) -> str:
    """What whoever keeps a task calls it."""
    return key.partition("/")[2][:ID_CHARS]


_DISPLAYED_OPTIONS = ("on", "squad", "engine", "model", "level", "repo", "check", "review", "every")
SANDBOX_MODES = {
    "off": "off: commands ran unconfined",
    "unavailable": "unavailable: commands ran unconfined",
    "no-shell": "unavailable: the agent had no shell",
}


def _format_metadata(name: str, value: Any) -> str:
    """Something that a task made, or what its check said of it."""
    if name == "sandbox":
        return SANDBOX_MODES.get(value, str(value))
    if name != "check":
        return ", ".join(value) or "nothing" if isinstance(value, list) else str(value)
    said = f"ended with {value['status']}" if value["status"] else "accepted it"
    if value.get("sandbox", "on") != "on":
        said += " (ran unconfined)"
    judges = f"; the task changed files that affect it: {', '.join(value['judges'])}"
    return said + judges if value["judges"] else said


def _format_attempt(attempt: Row) -> str:
    """An agent that was at it: which, when, and what it used up."""
    who = sanitize_line(f"{attempt['engine']} {attempt['model']}".rstrip())
    cost = f", {format_dollars(round(attempt['cost'] * 1_000_000))}" if attempt["cost"] else ""
    why = f": {sanitize_line(attempt['why'])}" if attempt["why"] else ""
    used = f"{format_count(attempt['tokens'], 'token')}{cost}"
    return f"  attempt {attempt['attempt']:<2} {who}, {format_minute(attempt['began'])} UTC, {used}{why}"


def format_taken_task(task: Task) -> Iterator[str]:
    """What somebody took, and how they end it."""
    yield f"{bold(task.id[:ID_CHARS])}  {describe_task_state(task)}"
    yield from format_quoted_text(task.text) if task.text else ()
    yield from _format_next_actions(task)


def _format_next_actions(task: Task) -> Iterator[str]:
    short = task.id[:ID_CHARS]
    can = _ACTIONS_BY_STATE.get(task.state, ())
    if task.who == "nobody":
        can = ("take",)
    elif task.who == "you" and task.state == "running":
        can = ("done {} TEXT", "fail {} WHY")
    elif task.keeper and task.state in FINISHED_STATES:
        can = ()
    said = [f"peer task {one.format(short) if '{}' in one else f'{one} {short}'}" for one in can]
    if said:
        yield dim(" · ".join(said))
