"""The dashboard's list of tasks, with filters that are kept in the URL."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple, get_args

from peer.extensions.tasks.lifecycle.evidence import Evidence, derive_evidence, describe_evidence
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.views.models import TaskSummary
from peer.extensions.tasks.views.tasks import count_displayed_states, select_tasks, summarize_task
from peer.extensions.tasks.web.tasks import list_targets
from peer.extensions.tasks.wire.task_messages import ChangeStat
from peer.extensions.tasks.wire.tasks import SETTLED_STATES
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Page, PageRequest
from peer.kernel.base.text import format_count

MAX_LISTED_TASKS = 100
MAX_SEARCHED_TASKS = 1_000
_MAX_FILTER_CHARS = 1_000
# Each value of the filter `state` has a title and phases, as `_classify_row` returns them.
_SECTIONS = {
    "stalled": ("Stalled", ("stalled",)),
    "unknown": ("Progress unknown", ("unknown",)),
    "question": ("Needs an answer", ("needs_input",)),
    "baseline": ("Cannot start", ("baseline",)),
    "review": ("Needs review", ("review",)),
    "unaccepted": ("Needs your acceptance", ("unaccepted",)),
    "held": ("Held by an earlier task", ("held",)),
    "unmerged": ("Ready to merge", ("unmerged",)),
    "pull_request": ("Pull requests", ("unpublished", "published")),
    "handoff": ("To take back", ("handoff",)),
    "stranded": ("Cannot be merged", ("stranded",)),
    "failed": ("Failed", ("failed",)),
    "running": ("Running", ("running", "merging", "reviewing")),
    "waiting": ("Waiting", ("submitted", "open", "waiting", "scheduled")),
    "moved": ("Moved", ("moved",)),
    "finished": (
        "Finished",
        ("done", "no_change", "merged", "taken_back", "reverted", "cancelled"),
    ),
}
_SECTION_BY_PHASE = {phase: key for key, (_, phases) in _SECTIONS.items() for phase in phases}


class TaskFilter(NamedTuple):
    """The query parameters of the list. An empty value matches every task."""

    q: str
    repository: str
    state: str
    evidence: str


class TaskRow(NamedTuple):
    """A task with its section, the name of its repository and the size of its change."""

    task: TaskSummary
    section: str
    repository: str
    stat: ChangeStat | None


def build_task_list_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that lists tasks by state, newest first."""
    query = TaskFilter._make(
        request.query.get(name, "")[:_MAX_FILTER_CHARS] for name in TaskFilter._fields
    )
    # Finished tasks must not push the others off the page.
    current = select_tasks(peer.local, False, "", MAX_SEARCHED_TASKS)
    recent = select_tasks(peer.local, True, "", MAX_SEARCHED_TASKS)
    tasks = list({task.id: task for task in current + recent}.values())
    matches = _filter_tasks(peer, tasks, query)
    rows = list(islice(matches, MAX_LISTED_TASKS))
    plans: dict[str, list[str]] = {}
    for task, *_ in rows:
        if task.plan:
            plans.setdefault(task.plan, []).append(task.name or task.id[:8])
    repositories = {query.repository, *(_name_repository(task) for task in tasks)} - {""}
    values = {
        "sections": [
            (title, [row for row in rows if row.section == key])
            for key, (title, _) in _SECTIONS.items()
        ],
        "query": query,
        "is_filtered": any(query),
        "is_incomplete": len(recent) == MAX_SEARCHED_TASKS or next(matches, None) is not None,
        "choices": {
            "repository": {name: name for name in sorted(repositories)},
            "state": {key: title for key, (title, _) in _SECTIONS.items()},
            "evidence": {value: describe_evidence(value) for value in get_args(Evidence)},
        },
        "plans": plans,
        "targets": list_targets(peer, peer.peers()),
    }
    if any(query):
        title = f"{format_count(len(rows), 'matching task')}."
    else:
        title = _summarize_tasks(peer, [row.task for row in rows])
    return Page("tasks.html", "Tasks", title, values)


def build_task_row(peer: Peer, task: Task) -> TaskRow:
    """Return the values of a task's row in a table."""
    summary = summarize_task(peer.local, task)
    section = _SECTION_BY_PHASE[_classify_row(summary)]
    return TaskRow(summary, section, _name_repository(task), task.result_metadata.stat)


def _classify_row(task: TaskSummary) -> str:
    if task.progress.is_troubled:
        return task.progress.state
    return "waiting" if task.is_changing or task.awaits_submitter else task.phase


def _name_repository(task: Task) -> str:
    """Return the name of the directory of a task's repository, if that is on this machine."""
    return os.path.basename(task.options.repo) if task.is_own else ""


def _filter_tasks(peer: Peer, tasks: Sequence[Task], query: TaskFilter) -> Iterator[TaskRow]:
    words = query.q.casefold().split()
    for task in tasks:
        text = f"{task.id} {task.name or ''} {task.text or task.method}".casefold()
        if (
            all(word in text for word in words)
            and query.repository in ("", _name_repository(task))
            and query.evidence in ("", derive_evidence(task))
        ):
            row = build_task_row(peer, task)
            if query.state in ("", row.section):
                yield row


def _summarize_tasks(peer: Peer, tasks: Sequence[TaskSummary]) -> str:
    """Count the active tasks, and those of the listed tasks that need the user."""
    states = Counter(count_displayed_states(peer.local))
    phases = Counter(map(_classify_row, tasks))
    phases["stalled"], phases["unknown"] = states["stalled"], states["unknown"]
    running = states["running"] + states["merging"] + states["reviewing"]
    waiting = states["submitted"] + states["open"] + states["waiting"]
    waiting += sum(
        _classify_row(task) == "waiting" and task.state in SETTLED_STATES for task in tasks
    )
    sentences = [f"{running} running, {waiting} waiting."] if running or waiting else []
    sentences += [
        f"{format_count(phases[phase], noun)} {need}."
        for phase, noun, need in (
            ("stalled", "task", "stalled"),
            ("unknown", "task", "with unknown progress"),
            ("needs_input", "question", "to answer"),
            ("baseline", "task", "cannot start"),
            ("review", "result", "to review"),
            ("unaccepted", "result", "to accept"),
            ("unmerged", "task", "to merge"),
        )
        if phases[phase]
    ]
    return " ".join(sentences) or "No pending tasks."
