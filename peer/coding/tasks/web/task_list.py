"""The dashboard's list of tasks."""

from __future__ import annotations

import os
from typing import NamedTuple

from peer.coding.code.web.merging import load_merge_run
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.views.tasks import (
    count_tasks,
    select_tasks,
    summarize_task,
)
from peer.coding.tasks.web.tasks import list_targets
from peer.coding.tasks.wire.task_messages import ChangeStat
from peer.coding.tasks.wire.tasks import SETTLED_STATES
from peer.home.text import format_count
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Page, PageRequest

MAX_LISTED_TASKS = 100


class TaskRow(NamedTuple):
    """A task with the name of its repository and the size of its change."""

    task: TaskSummary
    repository: str
    stat: ChangeStat | None


def build_task_list_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page that lists tasks by state, newest first."""
    # Finished tasks must not push the others off the page.
    current = select_tasks(peer.local, False, "", MAX_LISTED_TASKS)
    recent = select_tasks(peer.local, True, "", MAX_LISTED_TASKS)
    sections: dict[str, list[TaskRow]] = {"Needs you": [], "Under way": [], "Finished": []}
    for task in {task.id: task for task in current + recent}.values():
        summary = summarize_task(peer.local, task)
        section = (
            _choose_section(summary) if task in current or not task.is_finished else "Finished"
        )
        sections[section].append(
            TaskRow(summary, _name_repository(task), task.result_metadata.stat)
        )
    values = {
        "sections": sections.items(),
        "is_incomplete": len(recent) == MAX_LISTED_TASKS,
        "targets": list_targets(peer, peer.peers()),
        "run": load_merge_run(peer),
    }
    pending = count_tasks(peer.local, False, "")
    return Page("tasks.html", "Tasks", f"{format_count(pending, 'pending task')}.", values)


def _choose_section(task: TaskSummary) -> str:
    is_stopped = task.is_own and task.state in SETTLED_STATES and not task.is_changing
    return "Needs you" if is_stopped or task.progress.is_troubled else "Under way"


def _name_repository(task: Task) -> str:
    """Return the name of the directory of a task's repository, if that is on this machine."""
    return os.path.basename(task.options.repo) if task.is_own else ""
