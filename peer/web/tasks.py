"""The dashboard's task pages and forms: the task list, task details and spending."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Sequence
from typing import cast

from peer.api.peer import Peer
from peer.core.text import Row, format_count
from peer.governance.authorization import get_authorization
from peer.storage.paths import expand_user_path
from peer.storage.task_options import TaskOptions
from peer.tasks.methods import uses_agent
from peer.tasks.paths import LOG
from peer.views.models import Neighbour, Task
from peer.web import charts, filters, review
from peer.web.models import Form, FormResult, Page, PageRequest, require_form_text
from peer.worker import select_engine
from soma_protocol import DAY_MS
from soma_protocol.errors import HumanNeededError, NotFoundError
from soma_protocol.governance.documents import SQUAD_ROLE_PREFIX
from soma_protocol.tasks import Level, infer_method

MAX_LISTED_TASKS = 60
MAX_LOG_BYTES = 40_000
USAGE_DAYS = 30
MAX_USAGE_ROWS = 20
_SECTIONS = (
    ("Needs an answer", ("needs_input",)),
    ("Needs review", ("review",)),
    ("Failed", ("failed",)),
    ("Running", ("running", "merging", "reviewing")),
    ("Waiting", ("submitted", "open", "waiting", "scheduled")),
    ("Finished", ("done", "cancelled")),
)
# The actions available for a task in each state.
_BUTTONS = {
    "submitted": ("stop",),
    "merging": ("stop",),
    "needs_input": ("stop",),
    "reviewing": ("accept", "stop"),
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
    "answer": "The agent will continue with your answer.",
    "tell": "The note will be delivered to the agent.",
    "return": "The result was returned to the agent.",
    "stop": "The task was stopped.",
    "retry": "The task was restarted.",
    "accept": "The result was accepted.",
}


def build_task_list_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that lists tasks by state, newest first."""
    tasks = peer.tasks(everything=True, limit=MAX_LISTED_TASKS)
    sections = [
        (title, [task for task in tasks if task.state in states]) for title, states in _SECTIONS
    ]
    counts = peer.home.tasks.count_by_state()
    running = counts.get("running", 0)
    waiting = counts.get("open", 0) + counts.get("waiting", 0)
    sentences = [f"{running} running, {waiting} waiting."] if running or waiting else []
    if questions := counts.get("needs_input"):
        sentences.append(f"{format_count(questions, 'question')} to answer.")
    if in_review := counts.get("review"):
        sentences.append(f"{format_count(in_review, 'result')} to review.")
    plans: dict[str, list[str]] = {}
    for task in tasks:
        if task.plan:
            plans.setdefault(task.plan, []).append(task.name or task.id[:8])
    values = {"sections": sections, "plans": plans, "targets": list_targets(peer, peer.peers())}
    return Page("tasks.html", "Tasks", " ".join(sentences) or "No pending tasks.", values)


def list_targets(peer: Peer, neighbours: Sequence[Neighbour]) -> list[tuple[str, str]]:
    """Return the value and label of each squad and given neighbour, for the task form."""
    roster = get_authorization(peer.context).roster
    members = [member for member in (roster.members if roster else ()) if member.active]
    squads = {
        role.removeprefix(SQUAD_ROLE_PREFIX)
        for member in members
        for role in member.roles
        if role.startswith(SQUAD_ROLE_PREFIX)
    }
    names = {neighbour.name for neighbour in neighbours if not neighbour.left} - {peer.name}
    return [
        *((f"squad:{squad}", f"Squad {squad}") for squad in sorted(squads)),
        *((f"peer:{name}", name) for name in sorted(names)),
    ]


def build_task_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of one task, with its question, result, check, diff and transcript."""
    task = peer.task(request.path["id"])
    values = {
        "task": task,
        "check": task.more["made"].get("check"),
        "changes": review.build_changes(peer, task),
        "transcript": review.build_transcript(task),
        "log": _read_log_tail(task),
        "attempts_chart": _draw_attempts(peer, task),
        "buttons": _BUTTONS[task.state],
    }
    return Page("task.html", "Tasks", filters.format_title(task.text or task.method), values)


def _read_log_tail(task: Task) -> str:
    """Return the last `MAX_LOG_BYTES` of a task's log."""
    try:
        with open(os.path.join(task.more["folder"], LOG), "rb") as file:
            file.seek(max(os.fstat(file.fileno()).st_size - MAX_LOG_BYTES, 0))
            return file.read().decode(errors="replace")
    except OSError:  # The task has not started.
        return ""


def _draw_attempts(peer: Peer, task: Task) -> object:
    """Draw the timeline of a task's attempts, or return None if it had fewer than two."""
    now_ms = peer.context.clock.wall_ms()
    sessions = peer.home.tasks.list_sessions(peer.home.tasks.get(task.id))
    if len(sessions) < 2:
        return None
    start_ms = sessions[0].started_ms
    bars = []
    for session in sessions:
        agent = f"{session.engine} {session.model}".strip()
        label = ": ".join(filter(None, (agent, session.reason[:60])))
        state = "failed" if session.reason else "done"
        if session.ended_ms is None:
            state = "running"
        start_minute = (session.started_ms - start_ms) / 60_000
        end_minute = ((session.ended_ms or now_ms) - start_ms) / 60_000
        bars.append((label, start_minute, end_minute, state))
    return charts.draw_attempt_timeline(bars, max(end for _, _, end, _ in bars))


def build_usage_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of agent spending in the last 30 days, by day, model and label."""
    now_ms = peer.context.clock.wall_ms()
    cost_by_day = peer.home.tasks.sum_cost_by_day(now_ms - USAGE_DAYS * DAY_MS)
    days = [
        (day_ms, cost_by_day.get(filters.format_day(day_ms), 0) / 1e6)
        for day_ms in _list_day_timestamps(now_ms)
    ]
    micro_usd = Counter[str]()
    tokens = Counter[str]()
    total_tokens = 0  # The rows cannot be summed, because each label repeats a task's usage.
    for usage in peer.home.tasks.list_usage(now_ms - USAGE_DAYS * DAY_MS):
        total_tokens += usage.tokens
        for name in (
            f"{usage.engine} {usage.model}".strip(),
            *(f"#{label}" for label in usage.labels),
        ):
            micro_usd[name] += usage.micro_usd
            tokens[name] += usage.tokens
    rows = [
        (name, tokens[name], cost / 1e6) for name, cost in micro_usd.most_common(MAX_USAGE_ROWS)
    ]
    columns = [(filters.format_day(day_ms, short=True), dollars) for day_ms, dollars in days]
    values: Row = {
        "rows": rows,
        "max_cost": max([dollars for _, _, dollars in rows], default=0) or 1,
        "days": charts.draw_daily_costs(columns),
        "tokens": total_tokens,
    }
    total = sum(dollars for _, dollars in days)
    title = f"${days[-1][1]:.2f} today, ${total:.2f} in {USAGE_DAYS} days."
    return Page("spending.html", "Spending", title, values)


def _list_day_timestamps(now_ms: int) -> range:
    """Return one timestamp in each of the last `USAGE_DAYS` days, ending with today."""
    return range(now_ms - (USAGE_DAYS - 1) * DAY_MS, now_ms + 1, DAY_MS)


def submit_task(peer: Peer, form: Form) -> FormResult:
    """Handle the form that submits a task, like `peer do`, using the form id as idempotency key."""
    text = require_form_text(form)
    repo = form.get("repo", "")
    context = peer.context
    if form.get("check") and context.settings.work.shell != "yes":
        raise HumanNeededError(
            "a check is a shell command, and shell commands from the dashboard are disabled; use"
            " `peer do --check COMMAND`, or enable them with `peer config set work.shell yes`"
        )
    target_kind, _, target = form.get("target", "").partition(":")
    options = TaskOptions(
        on=target if target_kind == "peer" else "",
        squad=target if target_kind == "squad" else "",
        level=cast("Level", form.get("level", "normal")),
        repo=repo and expand_user_path(repo),
        check=form.get("check", ""),
        every=form.get("every", ""),
        review="review" in form,
    )
    runner = "This machine"
    command = "peer do TEXT"
    if options.on:
        runner = options.on
        command = f"peer do --on {options.on} TEXT"
    elif options.squad:
        runner = f"A member of squad {options.squad}"
        command = f"peer do --squad {options.squad} TEXT"
    elif uses_agent(context, infer_method(text)):
        runner = select_engine.predict_engine(context, options)
    task = peer.do(text, options=options, key=f"web:{form['form']}" if "form" in form else None)
    return FormResult(f"/tasks/{task.id}", f"{runner} will run the task.", command)


def control_task(peer: Peer, form: Form, id: str, action: str) -> FormResult:
    """Handle the form that applies a `peer task` subcommand to a task.

    Args:
        peer: The local peer.
        form: The submitted fields. `text` is the answer, the note, or the reason for returning a
            result, which may also have line comments.
        id: The task's id.
        action: "answer", "tell", "stop", "retry", "accept" or "return".
    """
    if action not in _ACTION_MESSAGES:
        raise NotFoundError(
            f"unknown task action {action[:20]!r}; choose from {', '.join(_ACTION_MESSAGES)}"
        )
    match action:
        case "answer":
            peer.answer_task(id, require_form_text(form))
        case "tell":
            peer.tell_task(id, require_form_text(form))
        case "return":
            peer.return_task(id, review.compose_feedback(peer, id, form))
        case "stop":
            peer.stop_task(id)
        case "retry":
            peer.retry_task(id)
        case _:
            peer.accept_task(id)
    text = " TEXT" if action in ("answer", "tell", "return") else ""
    return FormResult(
        f"/tasks/{id}", _ACTION_MESSAGES[action], f"peer task {action} {id[:8]}{text}"
    )
