"""Hold a task until requests, or tasks of the user's other machines, have ended (ASSIGN-22).

`peer.agents.requests.waits` follows that work. `TaskOrigin.awaits` counts among the task's open
dependencies until the answers have become its input files. Only its submitter can release it, so
it gets no other coordinator.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from functools import partial

from peer.agents.peers import open_host
from peer.agents.requests import waits
from peer.agents.requests.waits import Dependency, Verdict
from peer.coding.tasks.dispatch.launcher import start_worker
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.policy.workers import list_possible_workers
from peer.coding.tasks.storage.options import Awaited, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.plan_file import unknown_dependency_error
from peer.coding.tasks.submission.prepare import PreparedTasks
from peer.coding.tasks.task_paths import FILES, get_task_dir
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, open_atomic_private
from peer.trust.policy import build_classifier
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.records import replace


def split_dependencies(peer: LocalPeer, prepared: PreparedTasks, name: str) -> list[Dependency]:
    """Take the work that is not in the local queue out of a new task's `after`, and return it.

    Raises:
        NotFoundError: Some work is unknown.
        UsageError: The task cannot wait for such work.
    """
    task = prepared.tasks[name]
    others = [
        prefix
        for prefix in task.after
        if prefix not in prepared.tasks and not (prepared.parent or _is_queued_here(peer, prefix))
    ]
    if not others:
        return []
    if task.options.every:
        raise UsageError("a recurring task cannot depend on other work; remove --after")
    try:
        dependencies = waits.find_dependencies(peer, others)
    except NotFoundError as error:
        if prepared.plan:  # It may be a misspelt name.
            raise unknown_dependency_error(others[0]) from error
        raise
    if task.options.no_sandbox:
        raise UsageError("a task with an agent's answer runs in the sandbox", "remove --no-sandbox")
    after = tuple(prefix for prefix in task.after if prefix not in others)
    prepared.tasks[name] = replace(task, after=after)
    return list(dependencies)


def _is_queued_here(peer: LocalPeer, prefix: str) -> bool:
    with suppress(NotFoundError):
        task = peer.home[TaskStore].get(prefix)
        # A worker knows only its own attempt.
        is_attempt = task.is_foreign and task.is_replica
        return not (is_attempt and build_classifier(peer).is_owner(task.submitter))
    return False


def add_awaited(origin: TaskOrigin, dependencies: Sequence[Dependency]) -> TaskOrigin:
    """Return the origin of a task that waits for some more work."""
    added = (Awaited(each.kind, each.id) for each in dependencies)
    return replace(origin, awaits=(*origin.awaits, *added))


def begin_waiting(host: LocalPeer, tasks: Sequence[Task]) -> list[Task]:
    """Ask about the work that the user's new tasks await, and return their current rows."""
    waits.push_reports(host)
    update_waiting_tasks(host)
    return [host.home[TaskStore].get_by_row_id(task.row_id) for task in tasks]


def update_waiting_tasks(peer: LocalPeer) -> None:
    """Release, fail or requeue the tasks of a machine or an agent whose waits have news."""
    with open_host(peer) if is_agent_home(peer.home) else nullcontext(peer) as host:
        waits.apply_verdicts(peer, partial(_apply, host), partial(_list_readers, host))
        start_worker(host)


def _list_readers(host: LocalPeer, task_id: str) -> list[str]:
    if not host.home[TaskStore].exists(task_id):
        return []
    options = host.home[TaskStore].get(task_id).options
    names = [*(list_possible_workers(host, options) if options.is_remote else ()), options.reviewer]
    return [host.full_address(name) for name in names if name]


def _apply(host: LocalPeer, task_id: str, verdict: Verdict) -> None:
    store, now_ms = host.home[TaskStore], host.clock.wall_ms()
    with host.home.transaction():  # This also awaits a turn that is about to commit the task.
        if not store.exists(task_id) or not (task := store.get(task_id)).origin.awaits:
            return
        failure = verdict.failure
        if len(task.options.files) + len(verdict.files) > limits.attachments_max:
            failure = f"with the answers, it has more than {limits.attachments_max} input files"
        had_failed = task.state == "failed" and task.origin.wait_failure
        store.update(task.row_id, origin=replace(task.origin, wait_failure=failure))
        if failure:
            store.apply_event(task, "failed permanently", now_ms, reason=failure)
            return
        if verdict.sources:
            _add_inputs(host, store.get(task_id), verdict)
        others = store.list_dependencies(task)
        if had_failed and all(other.state not in ("failed", "cancelled") for other in others):
            for revived in store.retry(store.get(task_id), now_ms):
                merge_state.admit_task(host, revived)
        store.promote_due(now_ms)


def _add_inputs(host: LocalPeer, task: Task, verdict: Verdict) -> None:
    """Give a task the answers as input files, and their authors as parties."""
    folder = os.path.join(get_task_dir(host, task.id), FILES)
    make_private_folder(folder)
    names = list(task.options.files)
    for name, content in verdict.files:
        unique = os.path.basename(name)
        while unique.casefold() in map(str.casefold, names):
            unique = f"{len(names)}-{unique}"
        with open_atomic_private(os.path.join(folder, unique)) as file:
            file.write(content)
        names.append(unique)
    is_owner = build_classifier(host).is_owner
    sources = [
        each
        for each in verdict.sources
        if each.origin or each.from_person or not is_owner(each.author)
    ]
    origin = replace(task.origin, awaits=(), sources=(*task.origin.sources, *sources))
    is_private = task.options.private or origin.has_marked_source
    host.home[TaskStore].update(
        task.row_id,
        options=replace(task.options, files=tuple(names), private=is_private),
        origin=replace(origin, no_lesson=origin.no_lesson or is_private),
    )
    host.home[TaskStore].add_dependencies(task, ())
