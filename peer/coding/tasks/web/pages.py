"""The dashboard's routes for tasks, and their part in its opening page and its board."""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress

from peer.coding.code.web.merging import load_merge_run
from peer.coding.tasks.lifecycle.evidence import describe_evidence
from peer.coding.tasks.lifecycle.merge_records import is_for_pull_request
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import LOG, TASKS_DIR
from peer.coding.tasks.transfer.live_output import request_output
from peer.coding.tasks.views.action_kinds import get_task_id
from peer.coding.tasks.views.results import is_unmerged, list_open_results
from peer.coding.tasks.web import task_form, tasks
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import ItemLink, Page, Pages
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
            links[item] = ItemLink("", "/requests", "Open")
    return page.with_values(
        running_count=status.details["tasks"].get("running", 0),
        item_links=page.values["item_links"] | links,
    )


def _add_task_actions(peer: Peer, page: Page) -> Page:
    """Add the choices for a new task, and the state of this machine's merge."""
    results = filter(is_unmerged, list_open_results(peer.local))
    return page.with_values(
        task_form=task_form.describe_task_form(peer.local),
        merge_run=load_merge_run(peer),
        can_merge=any(not is_for_pull_request(peer.local, task) for task in results),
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
    forms={"/do": task_form.submit_task},
    filters={"evidence": describe_evidence},
    parts={
        "requests.actions": "merge_link.html",
        "requests.form": "task_form.html",
        "team.headline": "team_work.html",
    },
    revisions={"requests.html": _add_task_actions, "team.html": _add_tasks},
    sync=_request_live_output,
    list_live_files=_list_output_files,
)
