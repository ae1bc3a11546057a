"""Pages and forms of tasks: what is to be done, what an agent does now, and what it costs."""

from __future__ import annotations

import os
from collections import Counter
from typing import cast

from peer.api.peer import Peer
from peer.core.text import Row
from peer.storage.paths import expand_user_path
from peer.storage.task_options import TaskOptions
from peer.tasks import queue
from peer.views.models import Task
from peer.web import charts, filters
from peer.web.models import Form, FormResult, Page, PageRequest, require_form_text
from peer.worker import select_engine
from soma_protocol import DAY_MS
from soma_protocol.errors import HumanNeededError, NotFoundError
from soma_protocol.tasks import Level, infer_method

MAX_LISTED_TASKS = 60
MAX_LOG_BYTES = 40_000
USAGE_DAYS = 30
MAX_USAGE_ROWS = 20
_SECTIONS = (
    ("For you to judge", ("review",)),
    ("Failed", ("failed",)),
    ("Running", ("running",)),
    ("Waiting", ("open", "waiting", "scheduled")),
    ("Over", ("done", "cancelled")),
)
# What a person can do about a task, by its state.
_BUTTONS = {
    "review": ("accept", "return", "stop"),
    "failed": ("retry", "stop"),
    "cancelled": ("retry",),
    "running": ("tell", "stop"),
    "open": ("tell", "stop"),
    "waiting": ("tell", "stop"),
    "scheduled": ("stop",),
    "done": (),
}
_ACTION_MESSAGES = {
    "tell": "Its agent hears it soon.",
    "return": "Its agent goes on.",
    "stop": "It is over.",
    "retry": "It begins again.",
    "accept": "It is done.",
}


def build_task_list_page(peer: Peer, request: PageRequest) -> Page:
    """Everything that is to be done, and what is over, the newest first."""
    found = peer.tasks(everything=True, limit=MAX_LISTED_TASKS)
    parts = [(title, [one for one in found if one.state in states]) for title, states in _SECTIONS]
    counts = peer.home.tasks.count_by_state()
    running = counts.get("running", 0)
    waits = sum(map(counts.get, ("open", "waiting"), (0, 0)))
    title = f"{running} run, {waits} wait." if running or waits else "Nothing is to be done."
    if judged := counts.get("review"):
        yours = f"{judged} for you to judge."
        title = f"{title} {yours}" if running or waits else yours
    return Page("tasks.html", "Tasks", title, {"parts": parts})


def build_task_page(peer: Peer, request: PageRequest) -> Page:
    """One task: what its agent does now, what came of it, and who was at it before."""
    found = peer.task(request.path["id"])
    values = {
        "task": found,
        "log": _read_log_tail(found),
        "tries": _draw_attempts(peer, found),
        "buttons": _BUTTONS[found.state],
    }
    return Page("task.html", "Tasks", filters.format_title(found.text or found.method), values)


def _read_log_tail(task: Task) -> str:
    """The end of what its agent, or its program, said."""
    try:
        with open(os.path.join(task.more["folder"], queue.LOG), "rb") as file:
            file.seek(max(os.fstat(file.fileno()).st_size - MAX_LOG_BYTES, 0))
            return file.read().decode(errors="replace")
    except OSError:  # nobody has begun
        return ""


def _draw_attempts(peer: Peer, task: Task) -> object:
    """The attempts on one axis of minutes, where there is more than one."""
    now = peer.context.clock.wall_ms()
    rows = peer.home.tasks.list_sessions(peer.home.tasks.get(task.id))
    if len(rows) < 2:
        return None
    first = rows[0].started_ms
    tries = [
        (
            ": ".join(filter(None, (f"{one.engine} {one.model}".strip(), one.reason[:60]))),
            (one.started_ms - first) / 60_000,
            ((one.ended_ms or now) - first) / 60_000,
            "running" if one.ended_ms is None else "failed" if one.reason else "done",
        )
        for one in rows
    ]
    return charts.draw_attempt_timeline(tries, max(one[2] for one in tries))


def build_usage_page(peer: Peer, request: PageRequest) -> Page:
    """What agents used up in a month: by day, by model, by label."""
    now = peer.context.clock.wall_ms()
    spent = peer.home.tasks.sum_cost_by_day(now - USAGE_DAYS * DAY_MS)
    days = [(at, spent.get(filters.format_day(at), 0) / 1e6) for at in _list_day_timestamps(now)]
    micros = Counter[str]()
    tokens = Counter[str]()
    for bill in peer.home.tasks.list_usage(now - USAGE_DAYS * DAY_MS):
        for name in (f"{bill.engine} {bill.model}".strip(), *(f"#{one}" for one in bill.labels)):
            micros[name] += bill.micro_usd
            tokens[name] += bill.tokens
    rows = [(name, tokens[name], used / 1e6) for name, used in micros.most_common(MAX_USAGE_ROWS)]
    drawn = [(filters.format_day(at, short=True), dollars) for at, dollars in days]
    values: Row = {
        "rows": rows,
        "top": max([one[2] for one in rows], default=0) or 1,
        "days": charts.draw_daily_costs(drawn),
        "tokens": sum(tokens.values()),
    }
    total = sum(dollars for _, dollars in days)
    title = f"${days[-1][1]:.2f} today, ${total:.2f} in {USAGE_DAYS} days."
    return Page("spending.html", "Spending", title, values)


def _list_day_timestamps(now_ms: int) -> range:
    """A time of each of the last days, today's last."""
    return range(now_ms - (USAGE_DAYS - 1) * DAY_MS, now_ms + 1, DAY_MS)


# ---------------------------------------------------------------------------------- what forms do


def submit_task(peer: Peer, form: Form) -> FormResult:
    """`peer do`; the number of the form is the key, so that nothing is done twice."""
    text = require_form_text(form)
    repo = form.get("repo", "")
    running = peer.context
    if form.get("check") and running.settings.work.shell != "yes":
        raise HumanNeededError(
            "a check is a shell command, and shell commands from the dashboard are disabled; use"
            " `peer do --check COMMAND`, or enable them with `peer config set work.shell yes`"
        )
    options = TaskOptions(
        level=cast("Level", form.get("level", "normal")),
        repo=repo and expand_user_path(repo),
        check=form.get("check", ""),
        every=form.get("every", ""),
        review="review" in form,
    )
    is_for_agents = queue.uses_agent(running, infer_method(text))
    who = select_engine.predict_engine(running, options) if is_for_agents else "This machine"
    made = peer.do(text, options=options, key=f"web:{form['form']}" if "form" in form else None)
    return FormResult(f"/tasks/{made.id}", f"{who} does it.", "peer do TEXT")


def control_task(peer: Peer, form: Form, id: str, what: str) -> FormResult:
    """`peer task tell`, `stop`, `retry`, `accept` and `return`."""
    if what not in _ACTION_MESSAGES:
        raise NotFoundError(f"nobody can {what[:20]} a task")
    match what:
        case "tell":
            peer.tell_task(id, require_form_text(form))
        case "return":
            peer.return_task(id, require_form_text(form))
        case "stop":
            peer.stop_task(id)
        case "retry":
            peer.retry_task(id)
        case _:
            peer.accept_task(id)
    text = " TEXT" if what in ("tell", "return") else ""
    return FormResult(f"/tasks/{id}", _ACTION_MESSAGES[what], f"peer task {what} {id[:8]}{text}")
