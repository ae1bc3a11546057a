"""Validate new tasks and add them to the queue, including the occurrences of recurring tasks.

Every interface calls `prepare_tasks` and then `submit_tasks`, for one task or for a whole plan.
Policy is applied in the second step, because the user may be asked for confirmation in between.

A task is committed to the database before the caller learns its ID. Input files are copied first,
and are deleted again if the task is not added.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from peer.bus.mail.updates import flush_outbox
from peer.coding.tasks.budgets import limits
from peer.coding.tasks.dispatch.announcements import may_announce_new_task, record_announcements
from peer.coding.tasks.dispatch.assign import select_coordinator, validate_remote_task
from peer.coding.tasks.dispatch.engine_offers import split_engine_option
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.lifecycle.merge_state import has_unmerged_commits
from peer.coding.tasks.lifecycle.methods import find_skill, list_methods, uses_agent
from peer.coding.tasks.lifecycle.states import is_unaccepted
from peer.coding.tasks.lifecycle.transitions import check_dependencies, next_occurrence_ms
from peer.coding.tasks.policy import permissions
from peer.coding.tasks.repository import copies, repositories
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.session_tasks import record_submitted_task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.plan_file import unknown_dependency_error
from peer.coding.tasks.submission.prepare import PreparedTasks, describe_limits
from peer.coding.tasks.submission.request import SHELL_CHANNELS, NewTask
from peer.coding.tasks.task_paths import FILES, get_task_dir
from peer.coding.tasks.transfer import checkpoints, submissions
from peer.coding.tasks.wire import tasks
from peer.coding.tasks.wire.task_records import MergeQueueState, TaskCode
from peer.coding.tasks.wire.tasks import BUILTIN_METHODS
from peer.engines.environment import encode_shell_account
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder
from peer.home.validation import validate_text, validate_topics
from peer.trust.governance.charter_rules import PolicyDecision
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.records import replace
from soma_registry.batch import get_batching

if TYPE_CHECKING:
    from peer.agents.requests.waits import Dependency


class SubmittedTasks(NamedTuple):
    """The result of `submit_tasks`.

    Attributes:
        tasks: The tasks in the order of the request. They may be waiting for a steward's approval.
        is_new: False if the same key or plan had been submitted before.
        warnings: Messages for the submitter. They describe this machine, so they must not be passed
            on to another peer or a remote client.
    """

    tasks: list[Task]
    is_new: bool
    warnings: list[str]


class _AuthorizedTask(NamedTuple):
    """A valid task that is not stored yet, with the policy's decision about it."""

    id: str
    text: str
    method: str
    options: TaskOptions
    origin: TaskOrigin
    priority: int
    parent: Task | None
    decision: PolicyDecision
    coordinator: str = ""
    queue: MergeQueueState | None = None
    awaited: Sequence[Dependency] = ()


def submit_tasks(
    peer: LocalPeer,
    prepared: PreparedTasks,
    *,
    in_transaction: Callable[[Task], object] = lambda task: None,
) -> SubmittedTasks:
    """Validate and authorize the tasks of a request, and add all of them or none.

    Args:
        peer: The local peer.
        prepared: The result of `prepare_tasks`.
        in_transaction: Called with each new task in the transaction that adds it.

    Raises:
        UsageError: A task is invalid, or tasks cannot run in its repository.
        NotFoundError: A dependency, the target peer or the squad does not exist.
        HumanNeededError: Policy forbids a task.
    """
    if existing := prepared.list_existing(peer):
        return _build_result(peer, prepared, existing, is_new=False)
    authorized = _authorize_tasks(peer, prepared)
    added: dict[str, Task] = {}
    with ExitStack() as stack:
        for name, task in authorized.items():
            with prepared.locate_errors(name, "attach"):
                files = stack.enter_context(
                    stage_input_files(peer, task.id, task.options.files, prepared.input_files)
                )
            if files:
                authorized[name] = task._replace(options=replace(task.options, files=files))
        stack.enter_context(peer.home.transaction())
        existing = prepared.list_existing(peer)  # Another process may have added them by now.
        for name, task in () if existing else authorized.items():
            with prepared.locate_errors(name, "after"):
                after = [
                    added.get(other) or _get_dependency(peer, prepared, other)
                    for other in prepared.tasks[name].after
                ]
                if task.parent is not None:
                    permissions.check_predecessors(peer, task.parent, after)
                check_dependencies(task.method, after)
                _check_same_start(task, after)
            with prepared.locate_errors(name):
                added[name] = _insert_task(peer, task, after, prepared, name)
            if task.awaited:
                from peer.agents.requests.waits import add_wait

                add_wait(peer, task.id, task.awaited)
            in_transaction(added[name])
            if prepared.on_added is not None:
                prepared.on_added(added[name])
    stored = existing or _send_new_tasks(peer, [added[name] for name in prepared.tasks])
    if any(task.awaited for task in authorized.values()):
        from peer.coding.tasks.submission.awaited import begin_waiting

        stored = begin_waiting(peer, stored)
    if prepared.channel != "internal":
        for new_task in added.values():
            record_submitted_task(peer, new_task.id)
    return _build_result(peer, prepared, stored, is_new=not existing)


def _build_result(
    peer: LocalPeer, prepared: PreparedTasks, stored: list[Task], *, is_new: bool
) -> SubmittedTasks:
    warnings = []
    if prepared.may_warn:
        warnings = [*prepared.warnings, *describe_limits(peer, stored)]
    return SubmittedTasks(stored, is_new, list(dict.fromkeys(warnings)))


def _authorize_tasks(peer: LocalPeer, prepared: PreparedTasks) -> dict[str, _AuthorizedTask]:
    """Return the tasks in the order of their dependencies, with coordinators and merge queues."""
    authorized = {}
    for name in prepared.plan.sort_by_dependencies() if prepared.plan else prepared.tasks:
        origin, outside = prepared.origin, []
        if {*prepared.tasks[name].after} - prepared.tasks.keys():
            from peer.coding.tasks.submission import awaited  # It loads the code of requests.

            with prepared.locate_errors(name, "after"):
                outside = awaited.split_dependencies(peer, prepared, name)
            origin = awaited.add_awaited(origin, outside)
        with prepared.locate_errors(name):
            task = _authorize_task(peer, prepared.tasks[name], prepared, origin)
            authorized[name] = task._replace(awaited=outside)
            if prepared.parent is not None:
                limits.check_subtask(peer, prepared.parent, authorized[name].options)
    placed = _choose_coordinators(peer, prepared, authorized, stays_here=False)
    has_budget = any(task.options.plan_budget for task in placed.values())
    if has_budget and len({task.coordinator for task in placed.values()}) > 1:
        # One peer must count the cost.
        placed = _choose_coordinators(peer, prepared, authorized, stays_here=True)
    queues: dict[tuple[str, str, bool, bool], MergeQueueState] = {}
    for name, task in placed.items():
        if path := task.options.repo:
            key = (path, task.coordinator, task.options.uncommitted, task.options.pull_request)
            if key not in queues:
                snapshot = prepared.snapshots[path] if task.options.uncommitted else None
                prepare = partial(repositories.prepare_submission, peer)
                if task.options.pull_request:
                    prepare = partial(prepare, pull_request=task.id, branch=prepared.base_branch)
                with prepared.locate_errors(name):
                    queues[key] = prepare(path, task.coordinator, snapshot)
            placed[name] = task._replace(queue=queues[key])
    return placed


def _choose_coordinators(
    peer: LocalPeer,
    prepared: PreparedTasks,
    authorized: Mapping[str, _AuthorizedTask],
    *,
    stays_here: bool,
) -> dict[str, _AuthorizedTask]:
    placed: dict[str, _AuthorizedTask] = {}
    for name, task in authorized.items():
        with prepared.locate_errors(name, "after"):
            after = [
                placed.get(other) or _get_dependency(peer, prepared, other)
                for other in prepared.tasks[name].after
            ]
            placed[name] = _choose_coordinator(
                peer, task, after, "" if stays_here else prepared.coordinator
            )
    return placed


def _get_dependency(peer: LocalPeer, prepared: PreparedTasks, prefix: str) -> Task:
    try:
        task = peer.home[TaskStore].get(prefix)
    except NotFoundError as error:
        if prepared.plan:  # It may be a misspelt name.
            raise unknown_dependency_error(prefix) from error
        raise
    if prepared.plan and not task.id.startswith(prefix):  # The name belongs to another plan.
        raise unknown_dependency_error(prefix)
    return task


def _check_same_start(task: _AuthorizedTask, predecessors: Sequence[Task]) -> None:
    """Raise UsageError if a separate merge queue keeps a predecessor's code from a task."""
    for other in predecessors:
        is_separate = task.queue is not None and other.code.queue not in (None, task.queue.id)
        may_have_code = other.state != "done" or (other.code.landed and not other.is_merged)
        is_uncommitted = task.options.uncommitted or other.options.uncommitted
        is_published = task.options.pull_request or other.options.pull_request
        if is_separate and may_have_code and (is_uncommitted or is_published):
            start = "uncommitted changes" if is_uncommitted else "the remote's branch"
            raise UsageError(
                f"the task would not get the code of {other.id[:8]}, because one of them starts "
                f"from {start}; submit both in one plan, or wait for that task and "
                "merge it first"
            )


def _send_new_tasks(peer: LocalPeer, added: Sequence[Task]) -> list[Task]:
    """Write new tasks to the shared folder if other peers coordinate them, and return the tasks.

    Raises:
        UsageError: None of them can be sent. They are deleted.
    """
    if not any(task.coordinator for task in added):
        return list(added)
    if get_batching(peer.share).is_rate_limited:
        record_announcements(peer)  # The heartbeat shares the push of the submissions.
    flush_outbox(peer, [*submissions.send_submissions(peer), *checkpoints.update_standbys(peer)])
    current = [peer.home[TaskStore].get_by_row_id(task.row_id) for task in added]
    # A draft is accepted only once, so its tasks must stay for a retry.
    if all(map(is_unaccepted, current)) and not added[0].origin.is_planned:
        with peer.home.transaction():
            peer.home[TaskStore].delete(current)
        for task in current if peer.folder is not None else ():
            shutil.rmtree(get_task_dir(peer, task.id), ignore_errors=True)
        raise UsageError(current[0].reason)
    return current


def _choose_coordinator(
    peer: LocalPeer,
    task: _AuthorizedTask,
    predecessors: Sequence[Task | _AuthorizedTask],
    coordinator: str | None,
) -> _AuthorizedTask:
    """Return a task with its coordinator. It stays here if its predecessors have another one.

    Raises:
        UsageError: It has a repository, and a predecessor's commits would be missing there.
    """
    # A steward approves a task on its submitter, and answers arrive there, so it has to stay.
    needs_approval = task.decision.verdict == "approve"
    if needs_approval or task.origin.has_daily_budget or task.origin.awaits:
        coordinator = ""
    elif coordinator is None:
        coordinator = select_coordinator(peer, task.options)
    others = [other for other in predecessors if other.coordinator != coordinator]
    if not task.options.repo:
        return task._replace(coordinator="" if others else coordinator)
    for other in others:
        if (
            isinstance(other, _AuthorizedTask)
            or other.state != "done"
            or has_unmerged_commits(other)
        ):
            name = peer.short_name(other.coordinator or peer.address)
            raise UsageError(
                f"the task depends on one that {name} coordinates, and would not get its commits; "
                "give both the same destination, or merge the first one before"
            )
    return task._replace(coordinator=coordinator)


def _authorize_task(
    peer: LocalPeer, task: NewTask, prepared: PreparedTasks, origin: TaskOrigin
) -> _AuthorizedTask:
    """Validate a task, complete its options and origin, and apply the policy to it."""
    method, options, priority = task.method, task.options, task.priority
    parent = prepared.parent
    if prepared.channel in SHELL_CHANNELS and not origin.is_planned:  # It keeps its request's.
        origin = add_account(peer, origin, method)
    agent = get_agent_name(peer.caller)
    if parent is not None or (agent and not origin.turn_agent):
        origin = replace(origin, by_agent=True, agent=agent or None)
    if options.labels:
        options = replace(options, labels=validate_topics(options.labels))
    if parent is not None:
        origin = replace(origin, account=parent.origin.account, turn_agent=parent.origin.turn_agent)
    if options.is_remote and options.engine:
        options = split_engine_option(options)
    text = _validate_task(peer, task, options, origin)
    if options.private or (parent is not None and parent.origin.no_lesson):
        origin = replace(origin, no_lesson=True)
    if uses_agent(peer, method) and not may_announce_new_task(peer, parent):
        options = replace(options, private=True)  # This also binds the peer that runs it.
    if options.repo:
        options = replace(options, repo=os.path.abspath(options.repo))
    if options.reviewer:
        options = replace(options, reviewer=peer.full_address(options.reviewer))
    if task.files or options.files:
        options = replace(options, files=task.files)
    decision = permissions.authorize_task(peer, method, parent, options, origin)
    if origin.awaits and decision.verdict == "approve":
        raise UsageError(
            "a steward would approve this task without seeing the answers that it waits for",
            "wait for them, and put what it needs into its text",
        )
    if parent is not None:  # A subtask is more urgent than its parent, which may be waiting for it.
        priority = min(priority, max(parent.priority - 1, 0))
    task_id = canonical.encode_base32(peer.entropy.random_bytes(16))
    return _AuthorizedTask(task_id, text, method, options, origin, priority, parent, decision)


def _insert_task(
    peer: LocalPeer,
    task: _AuthorizedTask,
    dependencies: Sequence[Task],
    prepared: PreparedTasks,
    name: str,
) -> Task:
    """Store a task and request its approval if necessary. Call inside a transaction.

    Raises:
        HumanNeededError: Too many approvals are pending.
    """
    parent = task.parent
    options = task.options
    # A recurring task requests approval for each occurrence when that starts.
    needs_approval = task.decision.verdict == "approve" and not options.every
    now_ms = peer.clock.wall_ms()
    added = peer.home[TaskStore].insert_task(
        task.id,
        task.text,
        task.method,
        options,
        now_ms,
        key=None if prepared.plan else prepared.key,
        origin=task.origin,
        priority=task.priority,
        after=dependencies,
        not_before_ms=next_occurrence_ms(peer, options.every, now_ms) if options.every else 0,
        awaiting_approval=needs_approval,
        cause=parent and parent.id,
        depth=parent.depth + 1 if parent else 0,
        name=name if prepared.plan else None,
        plan=prepared.key if prepared.plan else None,
    )
    if task.coordinator:
        if task.queue is not None:
            submissions.store_own_queue(peer, task.coordinator, task.queue, options.repo)
            peer.home[TaskStore].set_code(added, TaskCode(queue=task.queue.id))
        submissions.mark_submitted(peer, added, task.coordinator)
        return peer.home[TaskStore].get_by_row_id(added.row_id)
    if task.queue is not None:
        merge_state.accept_submission(peer, "", task.queue, options.repo)
        peer.home[TaskStore].set_code(added, TaskCode(queue=task.queue.id))
        merge_state.admit_task(peer, peer.home[TaskStore].get_by_row_id(added.row_id))
        added = peer.home[TaskStore].get_by_row_id(added.row_id)
    if not needs_approval:
        return added
    permissions.request_run_approval(peer, added, task.decision)
    return peer.home[TaskStore].get_by_row_id(added.row_id)


def _validate_task(peer: LocalPeer, task: NewTask, options: TaskOptions, origin: TaskOrigin) -> str:
    """Return the validated text of a new task with its completed options, or raise UsageError."""
    text, method = task.text, task.method
    if not 0 <= task.priority <= 4:
        raise UsageError(f"invalid priority {task.priority}; use 0 (most urgent) to 4")
    if task.after and options.every:
        raise UsageError("a recurring task cannot depend on other tasks; remove --after")
    if method not in tasks.TEXTLESS_METHODS or text:
        text = validate_text(text)
    if method == "sleep" and tasks.parse_sleep_seconds(text) is None:
        raise UsageError(
            f"invalid sleep duration {text[:40]!r}; use a form such as `5 seconds` or `2 minutes`"
        )
    if origin.review_of or origin.review_cost:
        raise UsageError("only a task's coordinator adds reviews; use the option `reviewer`")
    if options.send_copies and (options.is_remote or options.reviewer):
        copies.require_encryption(peer)
    if options.reviewer:
        validate_remote_task(peer, text, tasks.AGENT, TaskOptions(on=options.reviewer), origin)
    if options.is_remote:
        validate_remote_task(peer, text, method, options, origin)
    elif not _is_local_method(peer, method):
        raise UsageError(
            f"unknown method {method[:40]!r}; choose from {', '.join(list_methods(peer))}"
        )
    agent_options = [f"--{name}" for name in ("repo", "engine", "model") if getattr(options, name)]
    if agent_options and not uses_agent(peer, method):
        raise UsageError(
            f"method {method} does not use an agent; remove {' and '.join(agent_options)}"
        )
    if options.check and method in BUILTIN_METHODS:
        raise UsageError(
            f"the result of the built-in method {method} cannot be checked; remove --check"
        )
    return text


def _is_local_method(peer: LocalPeer, method: str) -> bool:
    """Return whether a method exists on this peer; raise UsageError for an unusable skill."""
    is_skill = find_skill(peer, method) is not None
    return is_skill or method == tasks.AGENT or not uses_agent(peer, method)


def copy_task_files(
    peer: LocalPeer, task_id: str, subdirectory: str, files: Sequence[str]
) -> tuple[str, ...]:
    """Copy files into a subdirectory of a task's directory.

    Args:
        peer: The local peer.
        task_id: The task's full ID.
        subdirectory: The name of the subdirectory, which is created if necessary.
        files: The paths of the files.

    Returns:
        The names of the copies.

    Raises:
        UsageError: Two files have the same name, or a file cannot be read.
    """
    folder = os.path.join(get_task_dir(peer, task_id), subdirectory)
    make_private_folder(folder)
    names: list[str] = []
    for path in files:
        name = os.path.basename(os.path.abspath(path))
        if name in names:
            raise UsageError(f"two input files are named {name}; rename one")
        try:
            shutil.copyfile(path, os.path.join(folder, name))
        except OSError as error:
            raise UsageError(f"cannot read {path} ({error.strerror or error})") from error
        names.append(name)
    return tuple(names)


@contextmanager
def stage_input_files(
    peer: LocalPeer, task_id: str, files: Sequence[str], contents: Mapping[str, bytes] | None = None
) -> Iterator[tuple[str, ...]]:
    """Copy a new task's input files and yield their names; delete them if the task is not added.

    `contents` has further files, by name.
    """
    contents = contents or {}
    try:
        names = copy_task_files(peer, task_id, FILES, files) if files or contents else ()
        for name, content in contents.items():
            with open(os.path.join(get_task_dir(peer, task_id), FILES, name), "xb") as file:
                file.write(content)
        yield (*names, *contents)
    finally:
        if (files or contents) and not peer.home[TaskStore].exists(task_id):
            shutil.rmtree(get_task_dir(peer, task_id), ignore_errors=True)


def enqueue_due_tasks(peer: LocalPeer) -> None:
    """Open the delayed tasks that are due, and add the due occurrences of recurring tasks."""
    now_ms = peer.clock.wall_ms()
    with peer.home.transaction():
        peer.home[TaskStore].promote_due(now_ms)
    for template in peer.home[TaskStore].list_recurring():
        if template.not_before_ms <= now_ms or template.since_ms > now_ms:
            _add_occurrence(peer, template, now_ms)


def _add_occurrence(peer: LocalPeer, template: Task, now_ms: int) -> None:
    """Reschedule a recurring task, and add its occurrence unless the last one is still queued."""
    tasks = peer.home[TaskStore]
    key = f"{template.id}:{template.not_before_ms}"
    is_due = (
        template.not_before_ms <= now_ms
        and tasks.get_by_key(key) is None
        and not tasks.has_queued_occurrence(template)
    )
    task_id = canonical.encode_base32(peer.entropy.random_bytes(16))
    options = replace(template.options, every="")
    paths = [os.path.join(get_task_dir(peer, template.id), FILES, name) for name in options.files]
    with stage_input_files(peer, task_id, paths if is_due else ()), peer.home.transaction():
        if tasks.get_by_row_id(template.row_id) != template:
            return  # Another worker got here first, or the task was cancelled.
        if is_due:
            tasks.insert_task(
                task_id,
                template.text,
                template.method,
                options,
                now_ms,
                key=key,
                origin=template.origin,
                priority=template.priority,
                cause=template.id,
            )
            merge_state.admit_task(peer, tasks.get(task_id))
            for note in tasks.list_notes(template):
                tasks.add_note(tasks.get(task_id), note.sender, note.text, now_ms)
        tasks.update(
            template.row_id,
            not_before_ms=next_occurrence_ms(peer, template.options.every, now_ms),
            since_ms=now_ms,
        )


def add_account(peer: LocalPeer, origin: TaskOrigin, method: str) -> TaskOrigin:
    """Return a new task's origin with the account of the shell that submits it, if there is one."""
    has_no_account = method in BUILTIN_METHODS or origin.by_agent
    return replace(origin, account="" if has_no_account else encode_shell_account(peer))
