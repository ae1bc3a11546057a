"""The dashboard's routes for tasks, and the tasks on its opening page."""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress

from peer.coding.tasks.lifecycle.evidence import describe_evidence
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import LOG, TASKS_DIR
from peer.coding.tasks.transfer.live_output import request_output
from peer.coding.tasks.views.action_kinds import get_task_id
from peer.coding.tasks.web import task_list, tasks
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Page, Pages
from peer.interfaces.web.team import ItemLink
from soma_protocol.errors import NotFoundError, UsageError


def _add_tasks(peer: Peer, page: Page) -> Page:
    """Add the number of running tasks, and link the action items to tasks."""
    status = page.values["status"]
    links = {}
    for item in status.action_items:
        if item.sender != peer.name:
            continue
        if task_id := get_task_id(item):
            path = f"/tasks/{task_id}"
            links[item] = ItemLink(tasks.name_task(peer, task_id), path, "Open")
        elif item.kind in ("more_tasks", "unaccepted"):
            links[item] = ItemLink("", "/tasks", "Open")
    return page.with_values(
        running_count=status.details["tasks"].get("running", 0),
        item_links=page.values["item_links"] | links,
    )


def _request_live_output(peer: Peer, paths: Collection[str]) -> None:
    for path in paths:
        if path.startswith("/tasks/"):
            with suppress(NotFoundError, UsageError):
                request_output(peer.local, peer.home[TaskStore].get(path.removeprefix("/tasks/")))


def _list_output_files(folder: str, path: str) -> list[str]:
    task_folder = os.path.join(folder, TASKS_DIR, os.path.basename(path))
    return [os.path.join(task_folder, LOG)]


PAGES = Pages(
    folder=os.path.dirname(__file__),
    menu=(("/tasks", "Tasks"),),
    pages={
        "/tasks": task_list.build_task_list_page,
    },
    forms={
        "/do": tasks.submit_task,
    },
    filters={"evidence": describe_evidence},
    parts={"team.headline": "team_work.html"},
    revisions={"team.html": _add_tasks},
    sync=_request_live_output,
    list_live_files=_list_output_files,
)
