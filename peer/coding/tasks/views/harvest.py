"""Describe a task's end and its result for the work that waits for it."""

from __future__ import annotations

import os
from collections.abc import Iterator

from peer.agents.requests.kinds import WorkResult
from peer.bus.mail.attachments import make_file_source
from peer.coding.tasks.lifecycle.evidence import qualify_state
from peer.coding.tasks.lifecycle.transitions import is_allowed
from peer.coding.tasks.policy.provenance import list_source_tasks, may_show_task
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.transfers import TransferStore
from peer.coding.tasks.task_paths import RESULT_DIR, get_task_dir
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.views.board import has_private_title
from peer.coding.tasks.views.results import is_unmerged, needs_acceptance
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from soma_protocol import canonical
from soma_protocol.messages import Source
from soma_protocol.records import replace

_TITLE_CHARS = 200


def read_result(host: LocalPeer, task_id: str) -> WorkResult | None:
    """Return the state and the result of one of the user's tasks, or None if there is none."""
    store = host.home[TaskStore]
    if not store.exists(task_id) or (task := store.get(task_id)).is_foreign:
        return None
    agent = task.origin.turn_agent
    actions = {command.action for command in task.pending_commands} - {"tell", "merged"}
    if actions or not task.is_finished:
        return WorkResult("open", agent)
    if task.state != "done":
        return WorkResult("failed" if task.state == "failed" else "cancelled", agent)
    is_unpacking = any(each.task == task.id for each in host.home[TransferStore].list_pending())
    if is_unmerged(task) or needs_acceptance(host, task) or is_unpacking:
        return WorkResult("unmerged", agent)
    state = qualify_state(task)
    if task.code.landed:
        state += f" and merged on {host.name}"
    title = "." if has_private_title(task) else f": {one_line(task.text, _TITLE_CHARS)}"
    text = f"Task {task.id[:8]} is {state}{title}\n\n{task.result or ''}"
    folder = os.path.join(get_task_dir(host, task.id), RESULT_DIR) if host.folder else ""
    return WorkResult(
        "done",
        agent,
        text=open_detector(host, task).mask(text),
        files=[make_file_source(os.path.join(folder, name)) for name in task.result_metadata.files],
        authors=_list_authors(host, task),
        is_merged=bool(task.code.landed),
        is_final=not is_allowed(task, "rejected"),
    )


def _list_authors(host: LocalPeer, task: Task) -> list[Source]:
    """Return the distinct authors of a result, or none if a model must not read it."""
    tasks = list_source_tasks(host, task)
    # A task that an agent added under 0.7 lacks that agent's marks.
    if any(not may_show_task(host, each) or _lacks_marks(each) for each in tasks):
        return []
    sources = (source for each in tasks for source in _iter_sources(host, each))
    distinct = dict.fromkeys(replace(each, id=task.id, request=task.id, at=1) for each in sources)
    now_ms = host.clock.wall_ms()
    return [
        replace(each, id=canonical.encode_base32(host.entropy.random_bytes(16)), at=now_ms + index)
        for index, each in enumerate(distinct)
    ]


def _lacks_marks(task: Task) -> bool:
    return bool(task.origin.turn_agent) and not (task.depth or task.origin.sources)


def _iter_sources(host: LocalPeer, task: Task) -> Iterator[Source]:
    if not task.origin.turn_agent:
        origin = task.id if task.origin.forge else None  # An outsider may have written its issue.
        key = host.identity.key
        yield Source(request=task.id, id=task.id, author=host.address, key=key, at=1, origin=origin)
    yield from task.origin.sources
