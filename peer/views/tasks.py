"""Tasks as people and programs see them: one, what was lately done, what waits for a person."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from peer.core.context import Context
from peer.core.lock import is_held
from peer.core.text import Row, format_timestamp, one_line
from peer.storage import statistics
from peer.storage.tasks import Session, Task
from peer.tasks.launcher import slot_lock_name
from peer.tasks.queue import PACKED, get_task_dir
from soma_protocol import DAY_MS, canonical
from soma_protocol.records import field_names
from soma_protocol.tasks import FINISHED_STATES, Lifecycle

MAX_LISTED_TASKS = 5  # tasks that are named one by one where a person has to do something


def summarize_task(peer: Context, task: Task) -> Row:
    """The members of `peer.views.models.Task`, but for `more`."""
    sessions = peer.home.tasks.list_sessions(task)
    waits = task.state == "waiting"
    before = peer.home.tasks.list_dependencies(task) if task.open_dependencies and waits else []
    timed = task.state == "scheduled" or (waits and task.not_before_ms)
    return {
        "id": task.id,
        "text": task.text,
        "method": task.method,
        "state": task.state,
        "why": task.reason,
        "result": task.result,
        "agent": f"{sessions[-1].engine} {sessions[-1].model}".rstrip() if sessions else None,
        "who": _describe_assignee(peer, task, sessions),
        "keeper": task.options.keeper or None,
        "heard": _get_last_renewal(peer, task),
        "lifecycle": _get_agent_lifecycle(peer, task, sessions),
        "priority": task.priority,
        "labels": task.options.labels,
        "added": format_timestamp(task.added_at),
        "since": format_timestamp(task.since_ms),
        "begins": format_timestamp(task.not_before_ms) if timed else None,
        "waits_for": tuple(one.id for one in before if one.state not in FINISHED_STATES),
        "held": bool(task.awaiting_approval),
        "tokens": sum(one.tokens for one in sessions),
        "cost": sum(one.micro_usd for one in sessions) / 1_000_000,
    }


def _get_agent_lifecycle(peer: Context, task: Task, sessions: list[Session]) -> Lifecycle | None:
    """Of the agent that is at a task here, or was last; dead once the kernel freed the lock."""
    if not sessions or task.is_finished or "@" in sessions[-1].engine:  # a peer, or a person
        return None
    last = sessions[-1]
    if last.ended_ms or last.reason:
        return last.state
    is_at_it = task.slot is not None and last.attempt == task.attempt
    return (
        last.state if is_at_it and is_held(peer.folder, slot_lock_name(task.slot or 0)) else "dead"
    )


def _describe_assignee(peer: Context, task: Task, sessions: list[Session]) -> str:
    """Who does a task, or is to, or did it last, in a word or two."""
    options = task.options
    who = task.assignee
    if task.state == "open" and who not in (None, "", peer.address):
        return "nobody"  # who keeps it lets me see it
    if who == "" and not task.is_finished:
        return options.on or f"squad {options.squad}"
    if not who:
        who = f"{sessions[-1].engine} {sessions[-1].model}".rstrip() if sessions else task.method
    return "you" if who == peer.address else peer.short_name(who)


def _get_last_renewal(peer: Context, task: Task) -> str | None:
    """When another peer last said that it is at a task of mine."""
    if task.state != "running" or task.assignee in (None, "", peer.address):
        return None
    row = peer.home.neighbours.all().get(peer.short_name(task.assignee or ""))
    return format_timestamp(row.seen_wall) if row and task.lease_id in row.work else None


def get_task_details(peer: Context, task: Task) -> Row:
    """What else is known of a task; what is as usual is left out of how it is to be done."""
    said = canonical.decode(task.options_json.encode())
    made = canonical.decode(task.metadata_json.encode())
    assert isinstance(said, dict)
    if task.state == "done" and made.get("changed") and not task.options.keeper:
        from peer.tasks.user_repository import list_branches_containing  # Few tasks need git.

        if branches := list_branches_containing(task.options.repo, made["commit"]):
            made["merged"] = branches
    return {name: said[name] for name in field_names(type(task.options)) if name in said} | {
        "after": [one.id for one in peer.home.tasks.list_dependencies(task)],
        "tries": task.failed_attempts,
        "key": task.key,
        "attempts": [_summarize_session(one) for one in peer.home.tasks.list_sessions(task)],
        "notes": [
            {
                "at": format_timestamp(one.timestamp_ms),
                "from": one.sender,
                "text": one.text,
                "told": bool(one.delivered),
            }
            for one in peer.home.tasks.list_notes(task)
        ],
        "made": {name: value for name, value in made.items() if name != PACKED},
        "folder": get_task_dir(peer, task.id),
    }


def _summarize_session(session: Session) -> Row:
    return {
        "attempt": session.attempt,
        "engine": session.engine,
        "model": session.model,
        "session": session.handle,
        "began": format_timestamp(session.started_ms),
        "ended": format_timestamp(session.ended_ms) if session.ended_ms else None,
        "tokens": session.tokens,
        "cost": session.micro_usd / 1_000_000,
        "why": session.reason,
    }


def summarize_last_day(peer: Context) -> Row:
    """What was done and failed in the last day, and what that took; who is at how many now."""
    since = peer.clock.wall_ms() - DAY_MS
    ended = peer.home.tasks.count_finished_since(since)
    (tokens, micros) = peer.home.tasks.sum_usage(since)
    others = Counter(
        peer.short_name(one.assignee or "") for one in peer.home.tasks.list_dispatched()
    )
    return {
        "done": ended.get("done", 0),
        "failed": ended.get("failed", 0),
        "tokens": tokens,
        "cost": micros / 1_000_000,
        "with": dict(others),
    }


def list_attention_items(peer: Context) -> list[Row]:
    """What a person has to decide: results to be looked at, and tasks that failed.

    What failed only because of another one is not told: it begins again with that.
    """
    found = list[Row]()
    since = 0
    for one in peer.home.tasks.list_by_state(("review", "failed")):
        short = one.id[:8]
        what = one_line(one.text or one.method, 60)
        if one.state == "review":
            text = f"the result of {short} waits for you: {what}"
            if one.reason:  # after all tries
                text = f"no result of {short} was accepted: {what}: {one_line(one.reason, 100)}"
            mend = (
                f"`peer task show {short}`, then `peer task accept {short}`, or `peer task return"
                f" {short} WHY`"
            )
        elif one.open_dependencies or one.options.keeper:  # who decides what comes next
            continue
        else:
            text = f"{short} failed: {what}: {one_line(one.reason, 100)}"
            mend = f"`peer task retry {short}` begins again, `peer task stop {short}` puts it away"
        since = one.since_ms
        found.append(_build_attention_item(peer, short, text, mend, since))
    if (more := len(found) - MAX_LISTED_TASKS) > 1:
        text = f"{more} more tasks wait for you, or failed"
        found[MAX_LISTED_TASKS:] = [
            _build_attention_item(peer, "more", text, "`peer tasks` lists them", since)
        ]
    return [*found, *_list_expired_leases(peer)]


def _list_expired_leases(peer: Context) -> Iterator[Row]:
    """Who fell silent at a task since yesterday, and who has it now."""
    since = peer.clock.wall_ms() - DAY_MS
    doing = {"done": "did it", "running": "is at it"}
    for number, who, at in statistics.list_expired_leases(peer.home.db, since):
        task = peer.home.tasks.get_by_row_id(number)
        now = f"{_describe_assignee(peer, task, peer.home.tasks.list_sessions(task))} {doing.get(task.state, '')}"
        if task.state not in doing:
            now = "nobody has it yet" if task.state in ("open", "waiting") else f"it {task.state}"
        text = f"{peer.short_name(who)} fell silent at {task.id[:8]}, and {now}: {one_line(task.text, 60)}"
        mend = f"`peer task show {task.id[:8]}` has the whole story"
        yield _build_attention_item(peer, f"{task.id[:8]}:{at}", text, mend, at, "warn")


def _build_attention_item(
    peer: Context, key: str, text: str, remedy: str, since_ms: int, level: str = "human"
) -> Row:
    return {
        "key": f"task:{key}",
        "level": level,
        "text": text,
        "mend": remedy,
        "since": format_timestamp(since_ms),
        "from": peer.name,
    }
