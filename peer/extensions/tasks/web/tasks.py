"""The dashboard's task pages and forms: the task list, task details and spending."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import cast

from peer.extensions.code.web import decisions, merging
from peer.extensions.code.web.changes import build_changes
from peer.extensions.engines.settings import WORK
from peer.extensions.engines.wire import Level
from peer.extensions.tasks.api import Tasks
from peer.extensions.tasks.dispatch.assignee import holds_attempt
from peer.extensions.tasks.lifecycle.methods import uses_agent
from peer.extensions.tasks.overlap import find_overlaps_before_submission
from peer.extensions.tasks.progress.start import assess_start
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission.prepare import PreparedTasks, prepare_tasks
from peer.extensions.tasks.submission.request import NewTask
from peer.extensions.tasks.transfer.attempt_logs import read_log_tail
from peer.extensions.tasks.transfer.live_output import describe_delay
from peer.extensions.tasks.views.models import TaskSummary
from peer.extensions.tasks.web import review
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.spending import describe_budget, describe_member, format_cost
from peer.interfaces.views import spending
from peer.interfaces.views.models import Neighbour
from peer.interfaces.web import charts, filters
from peer.interfaces.web.models import Form, FormResult, Page, PageRequest, require_form_text
from peer.kernel.base.text import Row
from peer.kernel.storage.paths import expand_user_path
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_owner_squad, list_own_machines
from soma_protocol import DAY_MS
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError

MAX_LOG_BYTES = 40_000
USAGE_DAYS = 30
MAX_USAGE_ROWS = 20
# The actions available for one of the user's tasks in each phase.
_BUTTONS = {
    "submitted": ("stop",),
    "merging": ("stop",),
    "needs_input": ("answer", "stop"),
    "baseline": ("rebase", "start", "stop"),
    "reviewing": ("accept", "reject", "stop"),
    "review": ("accept", "reject", "stop"),
    "unmerged": ("merge", "reject", "stop"),
    "pull_request": ("reject", "stop"),
    "unaccepted": ("accept", "reject"),
    "reverted": ("merge",),
    "failed": ("retry", "stop"),
    "cancelled": ("retry",),
    "running": ("tell", "stop"),
    "open": ("tell", "stop"),
    "waiting": ("tell", "stop"),
    "scheduled": ("stop",),
}
_ACTION_MESSAGES = {
    "answer": "The agent will continue with your answer.",
    "tell": "The note will be delivered to the agent.",
    "reject": "The result was returned to the agent.",
    "stop": "The task was cancelled.",
    "retry": "The task was restarted.",
    "start": "The task will start without a working baseline.",
    "repair": "An agent will repair the check first.",
    "accept": "The result was accepted.",
}


def list_targets(peer: Peer, neighbours: Sequence[Neighbour]) -> list[tuple[str, str]]:
    """Return the value and label of the default, each squad and each given neighbour."""
    roster = get_authorization(peer.local).roster
    members = [member for member in (roster.members if roster else ()) if member.active]
    squads = {squad for member in members for squad in member.squads}
    squads = {squad for squad in squads if not is_owner_squad(peer.local, squad)}
    defaults = [("", "This machine")]
    if list_own_machines(peer.local):
        defaults = [("", "Your machines"), (f"peer:{peer.name}", "This machine")]
    names = {neighbour.name for neighbour in neighbours if not neighbour.left} - {peer.name}
    return [
        *defaults,
        *((f"squad:{squad}", f"Squad {squad}") for squad in sorted(squads)),
        *((f"peer:{name}", name) for name in sorted(names)),
    ]


def build_task_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of one task, with its question, result, check, diff and transcript."""
    result_id = decisions.identify_result(peer, request.path["id"])
    task = Tasks(peer).review_task(request.path["id"])
    is_being_merged = merging.is_being_merged(peer, task.id)
    buttons = () if is_being_merged else _list_buttons(peer, task)
    merge = _plan_merge(peer, task) if "merge" in buttons else None
    changes = build_changes(peer, {"task": task.id})
    result = decisions.describe_result(peer, task, changes)
    if result["error"]:  # Code that the page cannot show cannot be approved on it.
        buttons = tuple(action for action in buttons if action not in ("accept", "merge"))
    elif "merge" in buttons and result["needs_acceptance"]:
        buttons = ("accept", *buttons)
    plan = peer.home[TaskStore].list_by_plan(task.plan) if task.plan else []
    is_under_way = task.is_own and task.state in ("waiting", "open", "running")
    values = {
        "task": task,
        "result": result,
        "has_agent": uses_agent(peer.local, task.method),
        "result_id": result_id,
        "merge": merge,
        "changes": changes,
        "plan_ids": [member.id for member in plan],
        "transcript": review.build_transcript(task),
        "log": read_log_tail(task.details["folder"], MAX_LOG_BYTES),
        "output_delay": describe_delay(peer.local, peer.home[TaskStore].get(task.id)),
        "buttons": buttons,
        "start": assess_start(peer.local, [task.id]) if is_under_way else None,
        "is_being_merged": is_being_merged,
    }
    title = filters.format_title(task.text.strip().partition("\n")[0] or task.method)
    return Page("task.html", "Tasks", title, values)


def _list_buttons(peer: Peer, task: TaskSummary) -> tuple[str, ...]:
    """Return the actions that the user can take on a task now."""
    stored = peer.home[TaskStore].get(task.id)
    if task.is_own:
        phase = filters.classify_task(task)
        if phase == "needs_input" and stored.is_stopped_short:
            return ("answer", "accept", "stop")
        if phase == "baseline" and task.details["can_repair"]:
            return ("repair", *_BUTTONS[phase])
        return _BUTTONS.get(phase, ())
    # This machine's owner may only advise or stop the work that it runs or coordinates.
    if stored.is_finished or (stored.coordinator and not holds_attempt(peer.local, stored)):
        return ()
    return tuple(action for action in _BUTTONS[task.state] if action in ("tell", "stop"))


def _plan_merge(peer: Peer, task: TaskSummary) -> Row:
    """Return the form value that merges a task and the `predecessors` in it, or an `error`."""
    try:
        tasks, selection = merging.select_mergeable_tasks(peer, [task.id])
    except UsageError as error:
        return {"error": str(error), "selection": "", "predecessors": []}
    return {
        "error": "",
        "selection": selection,
        "predecessors": [other for other in tasks if other.id != task.id],
    }


def build_usage_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of all members' spending in the last 30 days."""
    now_ms = peer.local.clock.wall_ms()
    members = spending.collect_usage(peer.local, now_ms - USAGE_DAYS * DAY_MS)
    cost_by_day = Counter[str]()
    for member in members:
        for usage in member.entries if member.state != "removed" else ():
            cost_by_day[filters.format_day(usage.at_ms)] += usage.micro_usd
    columns = [
        (filters.format_day(day_ms, short=True), cost_by_day[filters.format_day(day_ms)] / 1e6)
        for day_ms in _list_day_timestamps(now_ms)
    ]
    summaries = {
        by: spending.summarize_spending(peer.local, members, by)
        for by in ("project", "model", "label")
    }
    total = summaries["model"]
    values: Row = {
        "groups": {by: summary["groups"][:MAX_USAGE_ROWS] for by, summary in summaries.items()},
        "total": total,
        "days": charts.draw_daily_costs(columns),
        "format_cost": format_cost,
        "describe_member": describe_member,
        "describe_budget": describe_budget,
    }
    title = f"${columns[-1][1]:.2f} today, ${total['cost']:.2f} in {USAGE_DAYS} days."
    if total["unpriced_runs"]:
        title = f"At least {title}"
    return Page("spending.html", "Spending", title, values)


def _list_day_timestamps(now_ms: int) -> range:
    """Return one timestamp in each of the last `USAGE_DAYS` days, ending with today."""
    return range(now_ms - (USAGE_DAYS - 1) * DAY_MS, now_ms + 1, DAY_MS)


def submit_task(peer: Peer, form: Form) -> FormResult:
    """Handle the form that submits a task, like `peer do`, using the form id as idempotency key."""
    text = require_form_text(form)
    repo = form.get("repo", "")
    local = peer.local
    if form.get("check") and local.settings[WORK].shell != "yes":
        raise HumanNeededError(
            "a check is a shell command, and shell commands from the dashboard are disabled; use"
            " `peer do --check COMMAND`, or enable them with `peer config set work.shell yes`"
        )
    target_kind, _, target = form.get("target", "").partition(":")
    options = TaskOptions(
        on=target if target_kind == "peer" else "",
        squad=target if target_kind == "squad" else "",
        engine=form.get("engine", "").strip(),
        model=form.get("model", "").strip(),
        level=cast("Level", form.get("level", "normal")),
        repo=repo and expand_user_path(repo),
        check=form.get("check", ""),
        every=form.get("every", ""),
        review="review" in form,
    )
    key = f"web:{form['form']}" if "form" in form else None
    prepared = prepare_tasks(local, NewTask(text, options=options), "interactive", key=key)
    runner = prepared.runners[""] or "This machine"
    command = "peer do TEXT"
    if options.on:
        runner = options.on
        command = f"peer do --on {options.on} TEXT"
    elif options.squad:
        runner = f"A member of squad {options.squad}"
        command = f"peer do --squad {options.squad} TEXT"
    if "allow_overlap" not in form:
        _refuse_overlap(peer, prepared)
    warnings: list[str] = []
    [task], _ = Tasks(peer).submit_prepared(prepared, warnings.append)
    message = (
        "The task was added, but has to wait."
        if prepared.blockers
        else f"{runner} will run the task."
    )
    if warnings:
        notes = "; ".join("\n".join(warnings).splitlines())
        message += f" Note: {notes}."
    return FormResult(f"/tasks/{task.id}", message, command)


def _refuse_overlap(peer: Peer, prepared: PreparedTasks) -> None:
    """Raise UsageError if a new task resembles another peer's work."""
    if overlaps := find_overlaps_before_submission(peer.local, prepared):
        work = overlaps[""][0]
        raise UsageError(
            f"this task may overlap the work of {work.peer} ({work.id[:8]}, {work.state}): "
            f'{work.text!r}; to submit it anyway, go back and select "Allow overlap" under Options'
        )


def control_task(peer: Peer, form: Form, id: str, action: str) -> FormResult:
    """Handle the form that applies a `peer task` subcommand to a task.

    Args:
        peer: The local peer.
        form: The submitted fields. `text` is the answer, the note, or the reason for returning a
            result, which may also have line comments.
        id: The task's id.
        action: "answer", "tell", "stop", "retry", "accept", "reject", "repair", or "start" for a
            retry that skips the baseline.
    """
    if action not in _ACTION_MESSAGES:
        raise NotFoundError(
            f"unknown task action {action[:20]!r}; choose from {', '.join(_ACTION_MESSAGES)}"
        )
    if merging.is_being_merged(peer, peer.home[TaskStore].get(id).id):
        raise UsageError(f"task {id[:8]} is being merged; wait until that has ended")
    verb = {"reject": "reject", "stop": "cancel"}.get(action, action)
    command = f"peer task {verb} {id[:8]}"
    match action:
        case "answer":
            task = Tasks(peer).answer_task(id, require_form_text(form))
        case "tell":
            task = Tasks(peer).tell_task(id, require_form_text(form))
        case "reject":
            task = Tasks(peer).reject_task(id, review.compose_feedback(peer, id, form))
        case "stop":
            task = Tasks(peer).cancel_task(id)
            command = f"peer task cancel {id[:8]}"
        case "retry":
            task = Tasks(peer).retry_task(id)
        case "repair":
            task = Tasks(peer).repair_baseline(id)
            command = f"peer task retry {id[:8]} --repair"
        case "start":
            task = Tasks(peer).retry_task(id, baseline=False)
            command = f"peer task retry {id[:8]} --no-baseline"
        case _:
            command = decisions.accept_result(peer, peer.home[TaskStore].get(id).id, form)
            task = Tasks(peer).task(id)
    message = _ACTION_MESSAGES[action]
    if task.pending_action:
        message = f"The command was sent to {task.coordinator}, which coordinates the task."
    text = " TEXT" if action in ("answer", "tell", "reject") else ""
    return FormResult(f"/tasks/{id}", message, command + text)
