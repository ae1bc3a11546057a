"""Read-only summaries of tasks: list rows, details, daily totals and items that need attention."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from peer.core.context import Context
from peer.core.lock import is_held
from peer.core.notice import Notice
from peer.core.text import Row, format_timestamp, one_line
from peer.storage import statistics
from peer.storage.task_options import decode_options
from peer.storage.tasks import Session, Task
from peer.tasks.environment import slot_lock_name
from peer.tasks.paths import get_task_dir
from peer.tasks.updates import PACKED
from peer.tasks.user_repository import list_branches_containing
from peer.views import models
from peer.views.models import LOCAL_USER, UNASSIGNED
from peer.views.questions import list_task_questions
from soma_protocol import DAY_MS, canonical
from soma_protocol.records import field_names
from soma_protocol.tasks import FINISHED_STATES, Lifecycle, State

MAX_LISTED_TASKS = 5  # Further tasks that need attention are summarized in one item.


def summarize_task(peer: Context, task: Task, details: Row | None = None) -> models.Task:
    """Convert a stored task to its API model.

    Args:
        peer: The local peer.
        task: The stored task.
        details: Additional values, which become the model's `more` field.
    """
    sessions = peer.home.tasks.list_sessions(task)
    is_waiting = task.state == "waiting"
    dependencies = (
        peer.home.tasks.list_dependencies(task) if task.open_dependencies and is_waiting else []
    )
    has_start_time = task.state == "scheduled" or (is_waiting and task.not_before_ms)
    state, reason = get_displayed_state(peer, task)
    return models.Task(
        id=task.id,
        text=task.text,
        method=task.method,
        state=state,
        name=task.name,
        plan=task.plan,
        question=task.question if task.state == "needs_input" else None,
        why=reason,
        result=task.result,
        agent=f"{sessions[-1].engine} {sessions[-1].model}".rstrip() if sessions else None,
        who=_describe_assignee(peer, task, sessions),
        coordinator=task.options.coordinator or None,
        lease_renewed_at=_get_last_renewal(peer, task),
        lifecycle=_get_agent_lifecycle(peer, task, sessions),
        priority=task.priority,
        labels=task.options.labels,
        added=format_timestamp(task.added_at),
        since=format_timestamp(task.since_ms),
        starts_at=format_timestamp(task.not_before_ms) if has_start_time else None,
        waits_for=tuple(other.id for other in dependencies if other.state not in FINISHED_STATES),
        held=bool(task.awaiting_approval) or state != task.state,
        tokens=sum(session.tokens for session in sessions),
        cost=sum(session.micro_usd for session in sessions) / 1_000_000,
        more=details or {},
    )


def get_displayed_state(peer: Context, task: Task) -> tuple[State, str]:
    """Return the state to show for a task, and the reason for it.

    An assigned task is stored as running, but it waits while its assignee holds it for approval.
    """
    if peer.home.tasks.is_held_by_assignee(task):
        name = peer.short_name(task.assignee or "")
        return "waiting", f"has not started: {name} held it for a steward's approval"
    return task.state, task.reason


def _get_agent_lifecycle(peer: Context, task: Task, sessions: list[Session]) -> Lifecycle | None:
    """Return the state of a task's latest local agent; `dead` if its slot lock is free."""
    # An address means another peer or a user, not a local agent.
    if not sessions or task.is_finished or "@" in sessions[-1].engine:
        return None
    session = sessions[-1]
    # Only the session of another peer has these states.
    assert session.state != "lease-expired"
    assert session.state != "held"
    if session.ended_ms or session.reason:
        return session.state
    is_current = task.slot is not None and session.attempt == task.attempt
    return (
        session.state
        if is_current and is_held(peer.folder, slot_lock_name(task.slot or 0))
        else "dead"
    )


def _describe_assignee(peer: Context, task: Task, sessions: list[Session]) -> str:
    """Return a short label for the peer, user or engine that runs, will run or last ran a task."""
    options = task.options
    runner = task.assignee
    if task.state == "open" and runner not in (None, "", peer.address):
        return UNASSIGNED  # The coordinator has only advertised the task.
    if runner == "" and not task.is_finished:
        return options.on or f"squad {options.squad}"
    if not runner:
        runner = f"{sessions[-1].engine} {sessions[-1].model}".rstrip() if sessions else task.method
    return LOCAL_USER if runner == peer.address else peer.short_name(runner)


def _get_last_renewal(peer: Context, task: Task) -> str | None:
    """Return when the remote assignee's heartbeat last renewed a task's lease, if it has."""
    if task.state != "running" or task.assignee in (None, "", peer.address):
        return None
    neighbour = peer.home.neighbours.all().get(peer.short_name(task.assignee or ""))
    return (
        format_timestamp(neighbour.seen_wall)
        if neighbour and task.lease_id in neighbour.work
        else None
    )


def get_task_details(peer: Context, task: Task) -> Row:
    """Return a task's non-default options, dependencies, attempts, notes and result metadata."""
    options = decode_options(task.options_json)
    metadata = canonical.decode(task.metadata_json.encode())
    has_commits = task.state == "done" and metadata.get("changed") and not task.options.coordinator
    if has_commits and (
        branches := list_branches_containing(task.options.repo, metadata["commit"])
    ):
        metadata["merged"] = branches
    details = {name: options[name] for name in field_names(type(task.options)) if name in options}
    if "question" in details:  # The field `question` is the one that the task's agent asks.
        details["question_id"] = details.pop("question")
    return details | {
        "after": [dependency.id for dependency in peer.home.tasks.list_dependencies(task)],
        "tries": task.failed_attempts,
        "key": task.key,
        "attempts": [
            _summarize_session(session) for session in peer.home.tasks.list_sessions(task)
        ],
        "notes": [
            {
                "at": format_timestamp(note.timestamp_ms),
                "from": note.sender,
                "text": note.text,
                "delivered": bool(note.delivered),
            }
            for note in peer.home.tasks.list_notes(task)
        ],
        "made": {name: value for name, value in metadata.items() if name != PACKED},
        "folder": get_task_dir(peer, task.id),
    }


def _summarize_session(session: Session) -> Row:
    return {
        "attempt": session.attempt,
        "engine": session.engine,
        "model": session.model,
        "session": session.handle,
        "started": format_timestamp(session.started_ms),
        "ended": format_timestamp(session.ended_ms) if session.ended_ms else None,
        "tokens": session.tokens,
        "cost": session.micro_usd / 1_000_000,
        "why": session.reason,
    }


def summarize_last_day(peer: Context) -> Row:
    """Return the task outcomes and usage of the last 24 hours, and current assignments."""
    since_ms = peer.clock.wall_ms() - DAY_MS
    finished = peer.home.tasks.count_finished_since(since_ms)
    tokens, micro_usd = peer.home.tasks.sum_usage(since_ms)
    counts_by_assignee = Counter(
        peer.short_name(task.assignee or "") for task in peer.home.tasks.list_dispatched()
    )
    return {
        "done": finished.get("done", 0),
        "failed": finished.get("failed", 0),
        "tokens": tokens,
        "cost": micro_usd / 1_000_000,
        "with": dict(counts_by_assignee),
    }


def list_attention_items(peer: Context, *, summarize: bool = True) -> list[Notice]:
    """Return the task notices: questions, reviews, failures and unresponsive assignees.

    A task that failed only because of a dependency is omitted, since it is retried with it.
    """
    items = list[Notice]()
    since_ms = 0
    for task in peer.home.tasks.list_by_state(("review", "failed")):
        short_id = task.id[:8]
        title = one_line(task.text or task.method, 60)
        if task.state == "review":
            text = f"the result of task {short_id} needs your review: {title}"
            if task.reason:  # Every attempt failed its check.
                text = (
                    f"task {short_id} failed its check on every attempt: {title}: "
                    f"{one_line(task.reason, 100)}"
                )
            remedy = (
                f"review it with `peer task show {short_id}`, then run `peer task accept "
                f"{short_id}` or `peer task return {short_id} REASON`"
            )
        elif task.open_dependencies or task.options.coordinator:
            # The dependency or the coordinator determines the next step.
            continue
        else:
            text = f"task {short_id} failed: {title}: {one_line(task.reason, 100)}"
            remedy = (
                f"retry it with `peer task retry {short_id}`, or dismiss it with `peer task cancel "
                f"{short_id}`"
            )
        since_ms = task.since_ms
        items.append(_build_attention_item(peer, short_id, text, remedy, since_ms))
    if summarize and (omitted_count := len(items) - MAX_LISTED_TASKS) > 1:
        text = f"{omitted_count} more tasks need your review or have failed"
        items[MAX_LISTED_TASKS:] = [
            _build_attention_item(peer, "more", text, "list them with `peer tasks`", since_ms)
        ]
    return [*list_task_questions(peer), *items, *_list_expired_leases(peer)]


def _list_expired_leases(peer: Context) -> Iterator[Notice]:
    """Yield a warning for each lease that expired in the last day, with its task's state."""
    since_ms = peer.clock.wall_ms() - DAY_MS
    progress = {"done": "has finished it", "running": "is running it"}
    for row_id, address, expired_ms in statistics.list_expired_leases(peer.home.db, since_ms):
        task = peer.home.tasks.get_by_row_id(row_id)
        if task.state in progress and not peer.home.tasks.is_held_by_assignee(task):
            runner = _describe_assignee(peer, task, peer.home.tasks.list_sessions(task))
            status = f"{runner} {progress[task.state]}"
        elif task.state in ("open", "waiting"):
            status = "the task has not been reassigned yet"
        else:
            status = f"the task is now {get_displayed_state(peer, task)[0]}"
        text = (
            f"the lease of {peer.short_name(address)} on task {task.id[:8]} expired, and {status}: "
            f"{one_line(task.text, 60)}"
        )
        remedy = f"see its history with `peer task show {task.id[:8]}`"
        yield _build_attention_item(
            peer, f"{task.id[:8]}:{expired_ms}", text, remedy, expired_ms, "warn"
        )


def _build_attention_item(
    peer: Context, key: str, text: str, remedy: str, since_ms: int, level: str = "human"
) -> Notice:
    return Notice(
        key=f"task:{key}",
        level=level,
        text=text,
        remedy=remedy,
        since=format_timestamp(since_ms),
        sender=peer.name,
    )
