"""Format tasks for a terminal: their state, a table of tasks, and the details of one task."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from textwrap import wrap
from typing import TYPE_CHECKING, Any

from peer.coding.tasks.lifecycle.evidence import (
    describe_evidence,
    describe_result,
)
from peer.coding.tasks.wire.tasks import PLAN, SETTLED_STATES
from peer.engines.omissions import format_omissions
from peer.home.clock import SystemClock
from peer.home.text import (
    format_count,
    format_minute,
    format_usd,
    one_line,
)
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.formatting.output import (
    ID_CHARS,
    bold,
    dim,
    format_age,
    format_table,
    sanitize_line,
)
from peer.interfaces.formatting.terminal import truncate_line, wrap_advice
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.agents.requests.kinds import RequestSummary
    from peer.coding.tasks.views.models import TaskSummary
    from peer.home.text import Row

_RUNNER_CHARS = 24
_COLUMNS = 80
_MAX_QUESTION_CHARS = 300
# The arguments of `peer task` for the actions that need more than the verb and the ID.
_COMMANDS = {
    "log": "log --follow {}",
    "tell": "tell {} TEXT",
    "answer": "answer {} TEXT",
    "reject": "reject {} WHY",
    "start": "retry {} --start-anyway",
    "publish": "merge {} --pr",
}


def describe_task_state(task: TaskSummary) -> str:
    """Describe a task's state as a phrase to print after its ID, such as "is done"."""
    description = _describe_confirmed_state(task)
    progress = task.progress
    if _has_unrecorded_obstacle(task):
        verb = "is" if progress.state == "stalled" else "may be"
        earlier = f" behind {progress.predecessor[:ID_CHARS]}" if progress.predecessor else ""
        description = f"{verb} stalled{earlier}: {sanitize_line(progress.reason)}"
    if task.pending_action in (None, "merged"):
        return description
    return f"{description}; {_describe_pending_action(task)}"


def _has_unrecorded_obstacle(task: TaskSummary) -> bool:
    """Return whether a task may be stalled for a reason that its coordinator has not recorded."""
    progress = task.progress
    is_recorded = progress.detail and progress.detail in (task.reason or "")
    is_recorded = is_recorded or progress.code == "approval"
    return progress.is_troubled and bool(progress.predecessor or not is_recorded)


def _describe_pending_action(task: TaskSummary) -> str:
    return f'{sanitize_line(task.coordinator)} has not confirmed your "{task.pending_action}" yet'


def _describe_confirmed_state(task: TaskSummary) -> str:
    start_time = f"{format_minute(task.starts_at)} UTC" if task.starts_at else ""
    if task.state == "waiting":
        return _describe_waiting(task, start_time)
    if task.state == "open":
        return _describe_open(task)
    reason = f": {sanitize_line(task.reason)}" if task.reason else ""
    evidence = f" ({describe_evidence(task.evidence)})" if task.evidence else ""
    if task.state == "done":
        return f"is done{evidence}{_describe_remaining_step(task, reason)}"
    reason = evidence + reason
    if task.phase == "baseline":
        return f"cannot start: {sanitize_line(task.reason or 'the initial check failed')}"
    activity = _LIFECYCLE_TEXTS.get(task.lifecycle or "", "is running it")
    progress = f"{sanitize_line(task.runner)} {activity}" if task.agent else "is running"
    if task.runner == task.worker:
        progress = f"was assigned to {sanitize_line(task.runner)}"
    if not task.is_own and task.state == "review":
        return f"has a result for {sanitize_line(task.submitter)} to review"
    if task.method == PLAN and task.state == "review":
        return "has drafted a plan for you to review"
    if not task.is_own and task.state == "cancelled":
        return f"was cancelled or is no longer assigned to this peer{reason}"
    if task.state == "cancelled" and (task.handoff or task.reason_code == "stopped"):
        # The user gave no reason.
        reason = _describe_remaining_step(task, "") if task.handoff else ""
    if task.is_saving:
        reason += f"; {sanitize_line(task.worker or '')} has not saved its work yet"
    return _STATE_TEXTS[task.state].format(
        progress=progress,
        start_time=start_time,
        reason=reason,
        coordinator=sanitize_line(task.coordinator),
    )


def _describe_remaining_step(task: TaskSummary, reason: str) -> str:
    """Return the clause that follows "is done", with the reason where it explains that clause."""
    return {
        "handoff": ", but not taken back yet",
        "taken_back": " and taken back",
        "stranded": ", but cannot be merged (see `peer status attention`)",
        "unaccepted": f", but not accepted yet{reason}",
        "held": f", but held by the earlier task {''.join(task.held_by)[:ID_CHARS]}",
        "unpublished": ", but not published yet",
        "published": " and published, but not merged",
        "merged": " and merged",
    }.get(task.phase, f", but not merged yet{reason}" if task.is_unmerged else reason)


def _describe_open(task: TaskSummary) -> str:
    """Describe which worker or peer a ready task is waiting for."""
    is_local = task.runner in (task.agent, task.method)
    reason = f"; {sanitize_line(task.reason)}" if task.reason and not is_local else ""
    runner = "a worker" if is_local else sanitize_line(task.runner)
    return f"starts as soon as {runner} is free{reason}"


_LIFECYCLE_TEXTS = {
    "stuck": "seems stuck and will be stopped if it stays inactive",
    "compacted": "had its context shortened (compacted) and was sent the task again",
    "dead": "crashed; the next tick resumes the task",
}
_STATE_TEXTS = {
    "submitted": "waits for {coordinator} to accept it",
    "merging": "has a result that {coordinator} is checking{reason}",
    "scheduled": "repeats on a schedule; next run at {start_time}",
    "running": "{progress}",
    "needs_input": "has a question and waits for the answer",
    "reviewing": "has a result for its reviewer{reason}",
    "review": "has a result for you to review{reason}",
    "moved": "is no longer handled here{reason}",
    "failed": "failed{reason}",
    "cancelled": "was cancelled{reason}",
}


def _describe_waiting(task: TaskSummary, start_time: str) -> str:
    """Describe the approval, dependencies or start time that a task is waiting for."""
    if task.awaiting_approval:
        return sanitize_line(task.reason or "") or "waits for a steward's approval: `peer approve`"
    if task.waits_for:
        return f"waits for {', '.join(task_id[:ID_CHARS] for task_id in task.waits_for)}"
    if not start_time:
        return sanitize_line(task.reason or "") or "is waiting"
    if task.reason:
        return f"{sanitize_line(task.reason).rstrip('.')}; next try at {start_time}"
    return f"starts at {start_time}"


def format_task_list(
    tasks: Sequence[TaskSummary], total: int, *, everything: bool
) -> Iterator[str]:
    """Yield the task table, the reason for each waiting task, questions and hints."""
    if not tasks:
        yield "No tasks; `peer do TEXT` adds one" if everything else "No unfinished tasks"
        return
    yield from format_task_table(tasks)
    yield from format_obstacles(tasks)
    yield from format_weak_evidence(tasks)
    for task in tasks:
        is_explained = task.state == "waiting" or task.pending_action not in (None, "merged")
        if task.question is not None and task.is_own and not is_explained:
            short_id = task.id[:ID_CHARS]
            yield f"{short_id} has a question; answer with `peer task answer {short_id} TEXT`"
            yield from format_quoted_text(one_line(task.question, _MAX_QUESTION_CHARS))
    for task in tasks:
        if (request := task.pull_request) and request.url and request.state == "open":
            yield f"{task.id[:ID_CHARS]} is in {sanitize_line(request.url)}"
    if any(task.handoff == "open" for task in tasks):
        yield "take a handoff's work back with `peer handoff back`"
    unmerged = [task for task in tasks if task.is_unmerged and task.is_own]
    if any(not (task.pull_request or task.handoff) for task in unmerged):
        yield "review with `peer task diff`, then run `peer task merge`"
    if any(task.needs_acceptance and not task.is_unmerged for task in tasks):
        yield "read a result with `peer task show ID`, then run `peer task accept ID`"
    if total > len(tasks):
        yield f"and {total - len(tasks)} more; --limit shows them"


def format_task_table(tasks: Sequence[TaskSummary]) -> list[str]:
    """Format tasks as a table with one 80-column row per task."""
    cells = [
        (
            task.id[:ID_CHARS],
            task.state_label,
            _format_assignee(task),
            format_age(_seconds_since(task.since)),
            task.text or task.method,
        )
        for task in tasks
    ]
    header = ("ID", "STATE", "RUN BY", "SINCE", "TASK")
    return [truncate_line(line, _COLUMNS) for line in format_table(header, cells)]


def format_remote_tasks(rows: Sequence[RequestSummary], limit: int) -> Iterator[str]:
    """Yield a table of the first tasks of the user's other machines, and the reason for each."""
    if not rows:
        return
    cells = [(row.id[:ID_CHARS], row.state, row.holder, row.title) for row in rows[:limit]]
    for line in format_table(("ID", "STATE", "MACHINE", "TASK"), cells):
        yield truncate_line(line, _COLUMNS)
    for row in rows[:limit]:
        waits = [f"waits for {wait.text}" for wait in row.waiting_for[:1]]
        if facts := [text for text in (row.reason, *waits, row.age_text) if text]:
            yield sanitize_line(f"{row.id[:ID_CHARS]}: {'; '.join(facts)}")
    if rows[limit:]:
        yield f"and {len(rows) - limit} more; --limit shows them"


def format_obstacles(tasks: Sequence[TaskSummary]) -> Iterator[str]:
    """Yield each reason why tasks wait or are stalled, after the IDs of those tasks."""
    ids_by_reason: dict[str, list[str]] = {}
    for task in tasks:
        reasons = []
        if task.progress.is_troubled or task.phase in ("waiting", "baseline"):
            reasons.append(describe_task_state(replace(task, pending_action=None)))
        if task.pending_action not in (None, "merged"):
            reasons.append(_describe_pending_action(task))
        for reason in reasons:
            ids_by_reason.setdefault(reason, []).append(task.id[:ID_CHARS])
    for reason, ids in ids_by_reason.items():
        yield f"{' '.join(ids)}: {reason}"


def format_weak_evidence(tasks: Sequence[TaskSummary]) -> Iterator[str]:
    """Yield a line with the IDs of the tasks for each kind of evidence other than `checked`."""
    for evidence in dict.fromkeys(task.evidence for task in tasks):
        if evidence is not None and evidence != "checked":
            ids = " ".join(task.id[:ID_CHARS] for task in tasks if task.evidence == evidence)
            yield from wrap(
                f"{describe_evidence(evidence)}: {ids}", _COLUMNS, subsequent_indent="  "
            )


def _format_assignee(task: TaskSummary) -> str:
    """Format the agent or peer that runs a task, noting a problem of a local agent."""
    if task.lifecycle in (*_LIFECYCLE_TEXTS, "paused"):
        return f"{task.runner}, {task.lifecycle}"
    return _format_runner(task)


def _format_runner(task: TaskSummary) -> str:
    """Format a task's runner for a table, where the full name of a model has no room."""
    if task.runner_with_engine != task.runner:
        return f"{task.engine} on {task.runner}"
    is_long = task.runner == task.agent and len(task.runner) > _RUNNER_CHARS
    return task.engine if task.engine and is_long else task.runner


def _seconds_since(timestamp: str) -> float:
    """Return the seconds since an ISO 8601 timestamp, or 0 if it is in the future."""
    return max(SystemClock().wall_ms() / 1000 - datetime.fromisoformat(timestamp).timestamp(), 0)


def format_task_details(task: TaskSummary) -> Iterator[str]:
    """Yield the lines of `peer task show`: state, options, attempts, events, notes and result."""
    details = task.details
    short_id = task.id[:ID_CHARS]
    yield f"{bold(short_id)}  {describe_task_state(task)}"
    yield from format_quoted_text(task.text) if task.text else ()
    if details.get("draft"):
        yield from _format_draft(short_id, details["draft"])
    else:
        yield from _format_facts(task)


def _format_obstacle(task: TaskSummary) -> Iterator[str]:
    progress = task.progress
    if not progress.is_troubled:
        return
    if progress.detail not in (task.reason or ""):
        yield from _wrap_fact("cause", progress.detail)
    for step in progress.remedy.splitlines():
        if f"peer task show {task.id[:ID_CHARS]}" not in step:
            yield from wrap_advice(f"  → {sanitize_line(step)}", _COLUMNS)


def _wrap_fact(label: str, text: str) -> list[str]:
    return wrap(
        sanitize_line(text),
        _COLUMNS,
        initial_indent=f"  {label:11}",
        subsequent_indent=" " * 13,
        break_long_words=False,
        break_on_hyphens=False,
    )


def _format_facts(task: TaskSummary) -> Iterator[str]:
    details = task.details
    options = details["options"]
    settings = [
        task.method,
        *(
            details["destination"] if name == "squad" else _format_option(name, value)
            for name, value in options.items()
            if name not in ("labels", "files")
        ),
    ]
    settings += [f"priority {task.priority}"] if task.priority != 2 else []
    yield from _format_obstacle(task)
    if (request := task.pull_request) and request.branch:
        yield f"  PR         {sanitize_line(request.url or request.branch)} ({request.state})"
    yield f"  method     {sanitize_line(', '.join(settings))}"
    for lack in task.lacks:
        yield from _wrap_fact("lacks", f"{lack['name']}: {lack['reason']}")
    yield f"  added      {format_minute(task.added_at)} UTC"
    if not task.is_own or task.submitted_by != task.submitter:
        yield f"  for        {sanitize_line(task.submitted_by)}"
    if task.coordinator != task.submitter:
        yield f"  through    {sanitize_line(task.coordinator)} (coordinator)"
    if task.labels:
        yield f"  labels     {sanitize_line(' '.join(task.labels))}"
    for dependency in task.after:
        yield (
            "  after      "
            f"{dependency[:ID_CHARS]}{' (not done yet)' * (dependency in task.waits_for)}"
        )
    for name in options.get("files", ()):
        yield f"  file       {sanitize_line(name)}"
    for attempt in details["attempts"]:
        yield _format_attempt(attempt)
    yield from _format_events(details)
    for note in details["notes"]:
        delivery = " (not delivered yet)" if note["delivered"] is False else ""
        sender = f"from {sanitize_line(note['from'])}: " if note["from"] else ""
        first_line, _, other_lines = note["text"].strip().partition("\n")
        yield (
            f"  note       {format_minute(note['at'])} "
            f"{sender}{sanitize_line(first_line)}{delivery}"
        )
        yield from format_quoted_text(other_lines) if other_lines else ()
    yield from _format_result(task)


def _format_events(details: Row) -> Iterator[str]:
    if count := details["omitted_events"]:
        yield from _wrap_fact("event", f"{format_count(count, 'earlier event')} left out")
    for event in details["events"]:
        time = format_minute(event["at"])
        yield from _wrap_fact("event", f"{time} {event['machine']} {event['text']}")


def _format_result(task: TaskSummary) -> Iterator[str]:
    details = task.details
    texts = {"question": task.question, "answer": task.pending_answer, "result": task.result}
    for label, text in texts.items():
        if text is not None:
            yield f"  {label}"
            yield from format_quoted_text(text)
    if task.commit:
        yield f"  commit     {task.commit[:12]}"
    yield from (f"  planned    {other[:ID_CHARS]}" for other in details.get("planned_tasks", ()))
    if task.evidence:
        yield f"  evidence   {sanitize_line(describe_result(task.evidence, task.changed_tests))}"
        yield from (f"             {line}" for line in format_omissions(task.not_checked))
    yield from _format_result_metadata(details)
    for hint in task.hints:
        yield from wrap_advice(f"  hint       {sanitize_line(hint)}", _COLUMNS)
    yield from _format_next_actions(task)


def _format_draft(short_id: str, draft: Row) -> Iterator[str]:
    """Yield the whole text of a drafted plan, and then the effect of accepting it."""
    yield "  plan"
    yield from format_quoted_text(draft["text"])
    for name, value in draft["terms"].items():
        yield f"  {name:<10} {sanitize_line(value)}"
    for task in draft["tasks"]:
        check = "; its check:" if task["check"] else "; no check of its own"
        yield f"  task       {bold(task['name'])}: {sanitize_line(task['settings'])}{check}"
        yield from format_quoted_text(task["check"]) if task["check"] else ()
    if draft["error"]:
        yield "  it cannot be accepted:"
        yield from format_quoted_text(draft["error"])
    else:
        yield f"`peer task accept {short_id}` starts {format_count(len(draft['tasks']), 'task')}"
    yield dim(f"peer task reject {short_id} WHY · peer task cancel {short_id}")


def _format_option(name: str, value: Any) -> str:
    if name in ("budget", "plan_budget"):
        value = format_usd(value / 1_000_000)
    return name if value is True else f"{name} {value}"


def _format_result_metadata(details: Row) -> Iterator[str]:
    """Yield each fact about a result, with a failed check's output and a reviewer's comments."""
    for message in details.get("messages", ()):
        yield "  commit message"
        yield from format_quoted_text(message["text"])
    for name, value in details["result_metadata"].items():
        if name in ("accepted", "refusals"):  # The task's state and hints already show these.
            continue
        yield f"  {sanitize_line(name):<10} {sanitize_line(_format_metadata(name, value))}"
        if name == "check" and details["check"] and details["check"]["status"]:
            yield from format_quoted_text(details["check"]["output"])
        elif name == "check" and value.get("base_output"):
            yield from format_quoted_text(value["base_output"])
        elif name == "review" and value.get("comments"):
            yield from format_quoted_text(value["comments"])


def format_task_outcome(task: TaskSummary, start: int, max_chars: int) -> list[str]:
    """Format a task's state and result for the agent that submitted it.

    Everything that another agent or peer could have written is quoted.

    Args:
        task: The task, with its details.
        start: The number of characters of the outcome to skip.
        max_chars: The maximum number of characters of the outcome to show.
    """
    short_id = task.id[:ID_CHARS]
    metadata = task.details["result_metadata"]
    state = describe_task_state(replace(task, reason=None))
    lines = [f"{short_id}  task: {state}", *format_quoted_text(one_line(task.text, _COLUMNS))]
    has_ended = task.state in SETTLED_STATES and task.question is None
    parts = [task.reason, task.result or ""] if has_ended else [task.reason, task.question or ""]
    if task.evidence and task.changed_tests:
        parts.insert(0, f"evidence: {describe_result(task.evidence, task.changed_tests)}")
    parts += format_omissions(task.not_checked)
    for name, value in metadata.items() if has_ended else ():
        if name != "refusals":
            parts.append(f"{name}: {_format_metadata(name, value)}")
        if name == "check" and task.details["check"] and task.details["check"]["status"]:
            parts.append(task.details["check"]["output"])
    outcome = "\n".join(filter(None, [*parts, *task.hints]))
    end = start + max_chars
    if outcome[start:end]:
        is_reported = task.result or task.question
        author = sanitize_line(task.runner_with_engine)
        lines.append(f"  reported by {author}:" if is_reported else "  reason:")
        lines += format_quoted_text(outcome[start:end])
    if len(outcome) > end:
        lines.append(f"{len(outcome) - end} more characters: call read_result with start {end}")
    if task.state == "review":
        lines.append(
            f"your user reviews it with `peer task show {short_id}`, then runs "
            f"`peer task accept {short_id}`"
        )
    elif task.phase == "baseline":
        lines.append(f"its setup or check fails before any change; see `peer task show {short_id}`")
    elif task.needs_acceptance and not task.handoff:
        lines.append(f"tell your user that it needs their acceptance: `peer task show {short_id}`")
    elif task.is_unmerged:
        lines.append(f"read_tasks shows its diff; {_describe_delivery(task)}")
    elif task.state == "needs_input":
        lines.append("answer it with update_task; ask your user unless you know their decision")
    if task.state == "done" and metadata.get("files"):
        lines.append(f"copy its files with `peer task fetch {short_id}`")
    return lines


SANDBOX_MODES = {
    "off": "off: commands ran unconfined",
    "unavailable": "unavailable: commands ran unconfined",
    "no-shell": "unavailable: the agent had no shell",
}


def _format_metadata(name: str, value: Any) -> str:
    """Format one field of a result's metadata, such as its files or the check's outcome."""
    if name == "unfinished":
        return str(value).replace("_", " ")
    if name == "sandbox":
        return SANDBOX_MODES.get(value, str(value))
    if name == "stat" and isinstance(value, dict):
        return f"+{value.get('insertions')} -{value.get('deletions')}"
    if name == "review" and isinstance(value, dict):
        return _format_review(value)
    if name != "check" or not isinstance(value, dict):
        if isinstance(value, list):
            return ", ".join(map(str, value)) or "nothing"
        return str(value)
    # Only the evidence says what a pass is worth.
    outcome = f"failed with status {value['status']}" if value.get("status") else "exit status 0"
    if value.get("tests_passed"):
        outcome += f", {format_count(value['tests_passed'], 'test')} passed"
    if value.get("is_setup"):
        outcome = f"only the setup ran; {outcome}"
    if value.get("base_status"):
        outcome += f", but {value['base_status']} with the original tests"
    if value.get("batch_size"):
        outcome += f" ({value['batch_size']} results checked together)"
    if value.get("sandbox", "on") != "on":
        outcome += " (ran unconfined)"
    return outcome


def _format_review(review: Row) -> str:
    """Format the verdict of another agent's review."""
    outcomes = {"accept": "accepted", "reject": "rejected", "unclear": "no clear verdict"}
    outcome = outcomes.get(review.get("verdict") or "", "no verdict")
    author = ", which also wrote the result" if review.get("is_author") else ""
    return f"{outcome} ({review['task'][:ID_CHARS]} on {review['reviewer']}{author})"


def _format_attempt(attempt: Row) -> str:
    """Format one attempt: its agent or worker, start time, usage and outcome."""
    parts = [attempt["worker"]]
    if attempt["engine"] and "@" not in attempt["engine"]:
        parts = [f"{attempt['engine']} {attempt['model']}".rstrip()]
        if attempt["remote"]:
            parts[0] += f" on {attempt['worker']}"
    if attempt["engine"] and attempt["tokens"]:  # A command reports no usage.
        parts.append(format_count(attempt["tokens"], "token"))
    if attempt["cost"]:
        parts.append(format_usd(attempt["cost"]))
    if attempt["outcome"] == "declined" and attempt["engine"]:  # A crash or a usage limit.
        parts.append("interrupted")
    elif attempt["outcome"] not in (None, "done"):
        parts.append(attempt["outcome"].replace("_", " "))
    reason = f": {attempt['reason']}" if attempt["reason"] else ""
    return f"  attempt {attempt['attempt']:<2} {sanitize_line(', '.join(parts) + reason)}"


def _describe_delivery(task: TaskSummary) -> str:
    if request := task.pull_request:
        place = sanitize_line(request.url or request.branch or "not opened yet")
        return f"a person merges its pull request: {place}"
    alternative = "" if task.handoff else "; adding --pr opens a pull request instead"
    return f"your user merges it: `{task.merge_command}`{alternative}"


def _format_next_actions(task: TaskSummary) -> Iterator[str]:
    """Yield one line with the commands that apply to the task in its current state."""
    actions = task.list_actions()
    if "reject" in actions and task.state != "reviewing":  # Only the likely steps fit on the line.
        unlikely = ("cancel", "merge" if "accept" in actions else "")
        options = task.details["options"]
        has_diff = options.get("repo") and options.get("kind") != "report" and task.method != PLAN
        actions = ["diff"] * bool(has_diff) + [each for each in actions if each not in unlikely]
    commands = [
        "peer task " + _COMMANDS.get(action, action + " {}").format(task.id[:ID_CHARS])
        for action in actions
        if not (task.handoff and action == "merge")
    ]
    if task.handoff == "open":
        commands = [task.merge_command, *commands[:1]]
    elif task.state == "failed" and task.waits_for:
        commands.insert(0, f"peer task show {task.waits_for[0][:ID_CHARS]}")
    if commands:
        yield dim(" · ".join(commands))
