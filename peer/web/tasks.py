"""Pages and forms of tasks: what is to be done, what an agent does now, and what it costs."""

from __future__ import annotations

import os
from collections import Counter
from typing import cast

from peer.api.peer import Peer
from peer.api.states import Task
from peer.core.rows import Row
from peer.storage.paths import expanded
from peer.storage.task_options import Options
from peer.tasks import queue
from peer.web import pictures, words
from peer.web.page import Asked, Done, Form, Page, typed
from peer.worker import choice
from protocol import DAY_MS
from protocol.errors import HumanNeededError, NotFoundError
from protocol.tasks import Level, method_of

listed_max, log_bytes_max, days_max, rows_max = 60, 40_000, 30, 20
_PARTS = (
    ("For you to judge", ("review",)), ("Failed", ("failed",)), ("Running", ("running",)),
    ("Waiting", ("open", "waiting", "scheduled")), ("Over", ("done", "cancelled")),
)  # fmt: skip
# What a person can do about a task, by its state.
_BUTTONS = {
    "review": ("accept", "return", "stop"), "failed": ("retry", "stop"), "cancelled": ("retry",),
    "running": ("tell", "stop"), "open": ("tell", "stop"), "waiting": ("tell", "stop"),
    "scheduled": ("stop",), "done": (),
}  # fmt: skip
_SAID = {
    "tell": "Its agent hears it soon.", "return": "Its agent goes on.", "stop": "It is over.",
    "retry": "It begins again.", "accept": "It is done.",
}  # fmt: skip


def tasks(peer: Peer, asked: Asked) -> Page:
    """Everything that is to be done, and what is over, the newest first."""
    found = peer.tasks(everything=True, limit=listed_max)
    parts = [(title, [one for one in found if one.state in states]) for title, states in _PARTS]
    counts = peer.home.tasks.counts()
    running, waits = counts.get("running", 0), sum(map(counts.get, ("open", "waiting"), (0, 0)))
    title = f"{running} run, {waits} wait." if running or waits else "Nothing is to be done."
    if judged := counts.get("review"):
        yours = f"{judged} for you to judge."
        title = f"{title} {yours}" if running or waits else yours
    return Page("tasks.html", "Tasks", title, {"parts": parts})


def task(peer: Peer, asked: Asked) -> Page:
    """One task: what its agent does now, what came of it, and who was at it before."""
    found = peer.task(asked.path["id"])
    values = {
        "task": found, "log": _log(found), "tries": _tries(peer, found),
        "buttons": _BUTTONS[found.state],
    }  # fmt: skip
    return Page("task.html", "Tasks", words.start(found.text or found.method), values)


def _log(task: Task) -> str:
    """The end of what its agent, or its program, said."""
    try:
        with open(os.path.join(task.more["folder"], queue.LOG), "rb") as file:
            file.seek(max(os.fstat(file.fileno()).st_size - log_bytes_max, 0))
            return file.read().decode(errors="replace")
    except OSError:  # nobody has begun
        return ""


def _tries(peer: Peer, task: Task) -> object:
    """The attempts on one axis of minutes, where there is more than one."""
    now, rows = peer.running.clock.wall_ms(), peer.home.tasks.sessions(peer.home.tasks.get(task.id))
    if len(rows) < 2:
        return None
    first = rows[0].began
    tries = [
        (
            ": ".join(filter(None, (f"{one.engine} {one.model}".strip(), one.why[:60]))),
            (one.began - first) / 60_000,
            ((one.ended or now) - first) / 60_000,
            "running" if one.ended is None else "failed" if one.why else "done",
        )
        for one in rows
    ]  # fmt: skip
    return pictures.attempts(tries, max(one[2] for one in tries))


def spending(peer: Peer, asked: Asked) -> Page:
    """What agents used up in a month: by day, by model, by label."""
    now = peer.running.clock.wall_ms()
    spent = peer.home.tasks.spent_by_day(now - days_max * DAY_MS)
    days = [(at, spent.get(words.day(at), 0) / 1e6) for at in _days(now)]
    micros, tokens = Counter[str](), Counter[str]()
    for bill in peer.home.tasks.bills(now - days_max * DAY_MS):
        for name in (f"{bill.engine} {bill.model}".strip(), *(f"#{one}" for one in bill.labels)):
            micros[name] += bill.micros
            tokens[name] += bill.tokens
    rows = [(name, tokens[name], used / 1e6) for name, used in micros.most_common(rows_max)]
    drawn = [(words.day(at, short=True), dollars) for at, dollars in days]
    values: Row = {
        "rows": rows, "top": max([one[2] for one in rows], default=0) or 1,
        "days": pictures.columns(drawn), "tokens": sum(tokens.values()),
    }  # fmt: skip
    total = sum(dollars for _, dollars in days)
    title = f"${days[-1][1]:.2f} today, ${total:.2f} in {days_max} days."
    return Page("spending.html", "Spending", title, values)


def _days(now: int) -> range:
    """A time of each of the last days, today's last."""
    return range(now - (days_max - 1) * DAY_MS, now + 1, DAY_MS)


# ---------------------------------------------------------------------------------- what forms do


def do(peer: Peer, form: Form) -> Done:
    """`peer do`; the number of the form is the key, so that nothing is done twice."""
    text, repo, running = typed(form), form.get("repo", ""), peer.running
    if form.get("check") and running.settings.work.shell != "yes":
        raise HumanNeededError(
            "a check is a shell command, and shell commands from the dashboard are disabled; use"
            " `peer do --check COMMAND`, or enable them with `peer config set work.shell yes`"
        )
    options = Options(
        level=cast("Level", form.get("level", "normal")), repo=repo and expanded(repo),
        check=form.get("check", ""), every=form.get("every", ""), review="review" in form,
    )  # fmt: skip
    is_for_agents = queue.is_for_agents(running, method_of(text))
    who = choice.expected(running, options) if is_for_agents else "This machine"
    made = peer.do(text, options=options, key=f"web:{form['form']}" if "form" in form else None)
    return Done(f"/tasks/{made.id}", f"{who} does it.", "peer do TEXT")


def steer(peer: Peer, form: Form, id: str, what: str) -> Done:
    """`peer task tell`, `stop`, `retry`, `accept` and `return`."""
    if what not in _SAID:
        raise NotFoundError(f"nobody can {what[:20]} a task")
    match what:
        case "tell":
            peer.tell_task(id, typed(form))
        case "return":
            peer.return_task(id, typed(form))
        case "stop":
            peer.stop_task(id)
        case "retry":
            peer.retry_task(id)
        case _:
            peer.accept_task(id)
    text = " TEXT" if what in ("tell", "return") else ""
    return Done(f"/tasks/{id}", _SAID[what], f"peer task {what} {id[:8]}{text}")
