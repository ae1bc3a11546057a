"""How tasks look on a terminal."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from peer.cli.items import text_lines
from peer.cli.output import ID_CHARS, age, bold, counted, dim, line, table
from peer.cli.where import now
from peer.core.rows import minute
from peer.tasks.spending import dollars
from protocol.tasks import OVER

if TYPE_CHECKING:
    from peer.api.states import Task
    from peer.core.rows import Row

_COLUMNS = 80
SILENT_S = 1_800  # of another peer's heartbeats, before anybody need know
# What a person can do about a task in a state.
_NEXT = {
    "running": ("watch", "tell {} TEXT", "stop"),
    "open": ("watch", "stop"),
    "waiting": ("watch", "stop"),
    "scheduled": ("stop",),
    "review": ("accept", "return {} WHY"),
    "failed": ("retry", "stop"),
    "cancelled": ("retry",),
}


def words(task: Task) -> str:
    """What a task is at, in words."""
    begins = f"{minute(task.begins)} UTC" if task.begins else ""
    if task.state == "waiting":
        return _waiting(task, begins)
    if task.state == "open":
        return _open(task)
    doing = _DOING.get(task.lifecycle or "", "is at it")
    who = f"{line(task.who)} {doing}" if task.agent else "is being done"
    if task.who == "you":
        who = "you are at it"
    elif task.heard:
        who += f", last heard of {minute(task.heard)} UTC"
    elif "@" in (task.agent or ""):
        who = f"was given to {line(task.who)}"
    why = f": {line(task.why)}" if task.why else ""
    if task.keeper and task.state == "cancelled":
        return f"is not to be done here any more{why}"
    return _WORDS[task.state].format(who=who, begins=begins, why=why)


def _open(task: Task) -> str:
    """Whom a task waits for that can begin."""
    if task.who == "nobody":
        return f"{line(task.keeper or '')} wants it done, and nobody who could is free"
    if task.who == "you":
        return f"{line(task.keeper or '')} is asked for it, and answers with its next tick"
    is_here = task.who in (task.agent, task.method)
    why = f"; {line(task.why)}" if task.why and not is_here else ""
    return f"begins as soon as {'a worker' if is_here else line(task.who)} is free{why}"


_DOING = {
    "stuck": "seems stuck, and is ended if it stays silent",
    "compacted": "had its context compacted, and was told the task again",
    "dead": "died at it; the next tick lets it go on",
}
_WORDS = {
    "scheduled": "comes again and again, next at {begins}",
    "running": "{who}",
    "review": "has a result that waits for you{why}",
    "done": "is done",
    "failed": "failed{why}",
    "cancelled": "was stopped{why}",
}


def _waiting(task: Task, begins: str) -> str:
    if task.held:
        return "waits for a steward's yes: `peer approvals`"
    if task.waits_for:
        return f"waits for {', '.join(one[:ID_CHARS] for one in task.waits_for)}"
    return f"{line(task.why)}; goes on at {begins}" if task.why else f"begins at {begins}"


def shown_state(state: str) -> str:
    """A state in the words of the commands: `peer task stop` stops a task."""
    return "stopped" if state == "cancelled" else state


def rows(tasks: Sequence[Task]) -> list[str]:
    """A line for each of them."""
    from peer.cli.shown import shortened

    cells = [
        (
            one.id[:ID_CHARS], shown_state(one.state), _who(one), age(_ago(one.since)),
            one.text or one.method,
        )
        for one in tasks
    ]  # fmt: skip
    header = ("ID", "STATE", "WHO", "SINCE", "TASK")
    return [shortened(one, _COLUMNS) for one in table(header, cells)]


def _who(task: Task) -> str:
    """Who does a task; of another peer also how long it has been silent, where that is long."""
    if task.lifecycle in (*_DOING, "paused"):
        return f"{task.who}, {task.lifecycle}"
    silent = _ago(task.heard) if task.heard else 0
    return f"{task.who}, heard {age(silent)}" if silent > SILENT_S else task.who


def _ago(at: str) -> float:
    from datetime import datetime

    return max(now() / 1000 - datetime.fromisoformat(at).timestamp(), 0)


def whole(task: Task) -> Iterator[str]:
    """Everything about a task that a person may want to know."""
    more, short = task.more, task.id[:ID_CHARS]
    yield f"{bold(short)}  {words(task)}"
    yield from text_lines(task.text) if task.text else ()
    said = {name: more[name] for name in _HOW if name in more}
    how = [task.method, *(name if one is True else f"{name} {one}" for name, one in said.items())]
    how += [f"priority {task.priority}"] if task.priority != 2 else []
    yield f"  how        {line(', '.join(how))}"
    yield f"  added      {minute(task.added)} UTC"
    if task.keeper:
        yield f"  for        {line(task.keeper)}, who calls it {_theirs(more['key'])}"
    if task.labels:
        yield f"  labels     {line(' '.join(task.labels))}"
    for id_ in more["after"]:
        yield f"  after      {id_[:ID_CHARS]}{' (not done yet)' * (id_ in task.waits_for)}"
    for name in more.get("files", ()):
        yield f"  file       {line(name)}"
    yield from map(_attempt, more["attempts"])
    for note in more["notes"]:
        told = "" if note["told"] else " (not heard yet)"
        sender = f"from {line(note['from'])}: " if note["from"] else ""
        yield f"  note       {minute(note['at'])} {sender}{line(note['text'])}{told}"
    if task.result is not None:
        yield "  result"
        yield from text_lines(task.result)
    for name, value in more["made"].items():
        yield f"  {line(name):<9}  {line(_made(name, value))}"
        if name == "check" and value["status"]:
            yield from text_lines(value["said"])
    yield from _next(task)


def _theirs(key: str) -> str:
    """What whoever keeps a task calls it."""
    return key.partition("/")[2][:ID_CHARS]


_HOW = ("on", "squad", "engine", "model", "level", "repo", "check", "review", "every")
SANDBOX_MODES = {
    "off": "off: commands ran unconfined",
    "unavailable": "unavailable: commands ran unconfined",
    "no-shell": "unavailable: the agent had no shell",
}


def _made(name: str, value: Any) -> str:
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


def _attempt(one: Row) -> str:
    """An agent that was at it: which, when, and what it used up."""
    who = line(f"{one['engine']} {one['model']}".rstrip())
    cost = f", {dollars(round(one['cost'] * 1_000_000))}" if one["cost"] else ""
    why = f": {line(one['why'])}" if one["why"] else ""
    used = f"{counted(one['tokens'], 'token')}{cost}"
    return f"  attempt {one['attempt']:<2} {who}, {minute(one['began'])} UTC, {used}{why}"


def taken(task: Task) -> Iterator[str]:
    """What somebody took, and how they end it."""
    yield f"{bold(task.id[:ID_CHARS])}  {words(task)}"
    yield from text_lines(task.text) if task.text else ()
    yield from _next(task)


def _next(task: Task) -> Iterator[str]:
    short, can = task.id[:ID_CHARS], _NEXT.get(task.state, ())
    if task.who == "nobody":
        can = ("take",)
    elif task.who == "you" and task.state == "running":
        can = ("done {} TEXT", "fail {} WHY")
    elif task.keeper and task.state in OVER:
        can = ()
    said = [f"peer task {one.format(short) if '{}' in one else f'{one} {short}'}" for one in can]
    if said:
        yield dim(" · ".join(said))
