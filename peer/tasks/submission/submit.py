"""Validate new tasks and add them to the queue, including the occurrences of recurring tasks.

A task is committed to the database before the caller learns its ID. Input files are copied first,
and are deleted again if the task is not added.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from peer.agents.selection.ranking import list_candidates
from peer.core.autonomy import is_autonomous
from peer.core.local_peer import LocalPeer
from peer.core.task_environment import is_called_by_agent
from peer.core.task_paths import FILES, get_task_dir
from peer.core.validation import check_utf8, validate_text, validate_topics
from peer.delivery.key_state import require_not_exported
from peer.governance.policy import PolicyDecision
from peer.storage.paths import make_private_folder
from peer.storage.tasks.options import DEFAULT_TASK_OPTIONS, USER_ORIGIN, TaskOptions, TaskOrigin
from peer.storage.tasks.rows import Task
from peer.tasks.budgets import limits
from peer.tasks.dispatch.announcements import may_announce_new_task
from peer.tasks.dispatch.assign import select_coordinator, validate_remote_task
from peer.tasks.dispatch.engine_offers import split_engine_option
from peer.tasks.lifecycle import merge_state
from peer.tasks.lifecycle.merge_state import has_unmerged_commits
from peer.tasks.lifecycle.methods import find_skill, list_methods, uses_agent
from peer.tasks.lifecycle.transitions import check_dependencies, next_occurrence_ms
from peer.tasks.lifecycle.updates import flush_outbox
from peer.tasks.policy import permissions
from peer.tasks.transfer import submissions
from peer.tasks.workspace import repositories
from peer.terminal.state import TERMINAL_ENGINES
from peer.terminal.tmux import require_tmux
from soma_protocol import canonical, tasks
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import replace
from soma_protocol.task_records import MergeQueueState, TaskCode
from soma_protocol.tasks import BUILTIN_METHODS, THINK

QueueCache = dict[tuple[str, str], MergeQueueState]  # By path and coordinator.


class PreparedTask(NamedTuple):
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


def add_task(
    peer: LocalPeer,
    text: str,
    *,
    method: str = "",
    options: TaskOptions | None = None,
    origin: TaskOrigin = USER_ORIGIN,
    key: str | None = None,
    priority: int = 2,
    after: Sequence[str] = (),
    files: Sequence[str] = (),
    parent: Task | None = None,
) -> Task:
    """Validate a task and add it to the queue.

    Args:
        peer: The local peer.
        text: The task description, or the command of a shell task.
        method: The method that runs the task. By default it is inferred from the text, with `agent`
            as the fallback.
        options: Further options, such as the repository or the peer to run on.
        origin: The facts about the task's creation.
        key: An idempotency key. If a task with this key exists, it is returned instead.
        priority: From 0 (most urgent) to 4.
        after: ID prefixes of the tasks that must finish first.
        files: Paths of input files, which are copied.
        parent: The task whose agent submits this one. By default it is the task, if any, that
            started this process.

    Returns:
        The stored task, which may be waiting for a steward's approval.

    Raises:
        UsageError: The task or its options are invalid.
        NotFoundError: A dependency, the target peer or the squad does not exist.
        HumanNeededError: Policy forbids the task.
    """
    options = options or DEFAULT_TASK_OPTIONS
    parent = parent or permissions.get_calling_task(peer)
    with peer.home.db.pin_data_version():
        require_not_exported(peer)
    if key is not None:
        check_utf8(key, "the key")
        if (existing := peer.home.tasks.get_by_key(key)) is not None:
            return existing
    if after and options.every:
        raise UsageError("a recurring task cannot depend on other tasks; remove --after")
    prepared = prepare_task(peer, text, method, options, priority, files, parent, origin)
    dependencies = [peer.home.tasks.get(prefix) for prefix in after]
    prepared = prepare_repository(peer, choose_coordinator(peer, prepared, dependencies), {})
    with stage_input_files(peer, prepared.id, files) as names, peer.home.transaction():
        if key is not None and (existing := peer.home.tasks.get_by_key(key)) is not None:
            return existing  # Another process added it first.
        added = insert_task(peer, prepared, dependencies, names, key=key)
    return send_new_tasks(peer, [added])[0]


def send_new_tasks(peer: LocalPeer, added: Sequence[Task]) -> list[Task]:
    """Write new tasks to the shared folder if other peers coordinate them, and return the tasks.

    Raises:
        UsageError: None of them can be sent. They are deleted.
    """
    if not any(task.coordinator for task in added):
        return list(added)
    flush_outbox(peer, submissions.send_submissions(peer))
    current = [peer.home.tasks.get_by_row_id(task.row_id) for task in added]
    if all(map(submissions.is_unaccepted, current)):
        with peer.home.transaction():
            peer.home.tasks.delete(current)
        for task in current if peer.folder is not None else ():
            shutil.rmtree(get_task_dir(peer, task.id), ignore_errors=True)
        raise UsageError(current[0].reason)
    return current


def choose_coordinator(
    peer: LocalPeer,
    task: PreparedTask,
    predecessors: Sequence[Task | PreparedTask],
    *,
    stays_here: bool = False,
) -> PreparedTask:
    """Return a task with its coordinator. It stays here if its predecessors have another one.

    Args:
        peer: The local peer.
        task: The result of `prepare_task`.
        predecessors: The tasks that must finish first.
        stays_here: Whether the local peer must coordinate the task.

    Raises:
        UsageError: It has a repository, and a predecessor's commits would be missing there.
    """
    # A steward approves a task on its submitter, so it has to stay there.
    needs_approval = task.decision.verdict == "approve"
    shares_budget = task.parent is not None and limits.passes_on_budget(peer, task.parent)
    is_local = stays_here or needs_approval or shares_budget or task.origin.autonomous
    coordinator = "" if is_local else select_coordinator(peer, task.options)
    others = [other for other in predecessors if other.coordinator != coordinator]
    if not task.options.repo:
        return task._replace(coordinator="" if others else coordinator)
    for other in others:
        if isinstance(other, PreparedTask) or other.state != "done" or has_unmerged_commits(other):
            name = peer.short_name(other.coordinator or peer.address)
            raise UsageError(
                f"the task depends on one that {name} coordinates, and would not get its commits; "
                "give both the same --squad or --on, or merge the first one before"
            )
    return task._replace(coordinator=coordinator)


def prepare_task(
    peer: LocalPeer,
    text: str,
    method: str,
    options: TaskOptions,
    priority: int,
    files: Sequence[str],
    parent: Task | None,
    origin: TaskOrigin = USER_ORIGIN,
) -> PreparedTask:
    """Validate and authorize a task without storing it. The caller checks its repository.

    Args:
        peer: The local peer.
        text: The task description.
        method: The method that runs the task, or "" to infer it from the text.
        options: The task options.
        priority: From 0 (most urgent) to 4.
        files: Paths of input files.
        parent: The task whose agent submits this one, if any.
        origin: The facts about the task's creation.

    Raises:
        UsageError: The task or its options are invalid.
        NotFoundError: The target peer or the squad does not exist.
        HumanNeededError: Policy forbids the task.
    """
    if parent is not None or is_called_by_agent():
        origin = replace(origin, by_agent=True)
    if options.labels:
        options = replace(options, labels=validate_topics(options.labels))
    if parent is not None:
        is_autonomous_task = origin.autonomous or parent.is_autonomous
        origin = replace(origin, autonomous=is_autonomous_task, account=parent.origin.account)
    if options.is_remote and options.engine:
        options = split_engine_option(options)
    text, method = _validate_task(peer, text, method, options, origin, priority)
    if parent is not None and parent.method == THINK and options.squad:
        # A peer that plans work is awake, and may be the best member for it.
        options = replace(options, on_submitter=True)
    if parent and not (options.engine or options.is_remote) and uses_agent(peer, method):
        # Another engine could have more permissions than the parent's.
        options = replace(options, engine=parent.options.engine)
    if options.private or (parent is not None and parent.origin.no_lesson):
        origin = replace(origin, no_lesson=True)
    if uses_agent(peer, method) and not may_announce_new_task(peer, parent):
        options = replace(options, private=True)  # This also binds the peer that runs it.
    if options.repo:
        options = replace(options, repo=os.path.abspath(options.repo))
    if options.reviewer:
        options = replace(options, reviewer=peer.full_address(options.reviewer))
    if files or options.files:
        options = replace(options, files=tuple(files))
    decision = permissions.authorize_task(peer, method, text, parent, options, origin)
    if parent is not None:  # A subtask is more urgent than its parent, which may be waiting for it.
        priority = min(priority, max(parent.priority - 1, 0))
    task_id = canonical.encode_base32(peer.entropy.random_bytes(16))
    return PreparedTask(task_id, text, method, options, origin, priority, parent, decision)


def prepare_repository(peer: LocalPeer, task: PreparedTask, queues: QueueCache) -> PreparedTask:
    """Return a task with the merge queue of its repository, if it has one. This runs git.

    Args:
        peer: The local peer.
        task: The result of `prepare_task`.
        queues: The queues that were prepared for other tasks of the same submission.

    Raises:
        UsageError: Tasks cannot run in the repository.
    """
    if not task.options.repo:
        return task
    key = (task.options.repo, task.coordinator)
    if key not in queues:
        queues[key] = repositories.prepare_submission(peer, *key)
    return task._replace(queue=queues[key])


def insert_task(
    peer: LocalPeer,
    task: PreparedTask,
    dependencies: Sequence[Task],
    file_names: tuple[str, ...],
    *,
    key: str | None = None,
    name: str | None = None,
    plan: str | None = None,
) -> Task:
    """Store a prepared task and request its approval if necessary. Call inside a transaction.

    Args:
        peer: The local peer.
        task: The result of `prepare_task`.
        dependencies: The tasks that must finish first.
        file_names: The names that `stage_input_files` yielded.
        key: An unused idempotency key.
        name: The task's name in its plan.
        plan: The ID of its plan.

    Raises:
        UsageError: The task could never start.
        HumanNeededError: The parent may not add the task, or too many approvals are pending.
    """
    parent = task.parent
    options = task.options
    if file_names != options.files:
        options = replace(options, files=file_names)
    if parent is not None:
        permissions.check_predecessors(peer, parent, dependencies)
    permissions.check_brain_task_limit(peer, parent)
    if task.origin.autonomous and not is_autonomous(peer):
        raise HumanNeededError("autonomy is off; the user can run `peer autonomy on`")
    check_dependencies(
        task.method, [peer.home.tasks.get_by_row_id(other.row_id) for other in dependencies]
    )
    # A recurring task requests approval for each occurrence when that starts.
    needs_approval = task.decision.verdict == "approve" and not options.every
    now_ms = peer.clock.wall_ms()
    added = peer.home.tasks.add(
        task.id,
        task.text,
        task.method,
        options,
        now_ms,
        key=key,
        origin=task.origin,
        priority=task.priority,
        after=dependencies,
        not_before_ms=next_occurrence_ms(peer, options.every, now_ms) if options.every else 0,
        awaiting_approval=needs_approval,
        cause=parent and parent.id,
        depth=parent.depth + 1 if parent else 0,
        name=name,
        plan=plan,
    )
    if task.coordinator:
        return _store_as_replica(peer, added, task)
    if task.queue is not None:
        merge_state.accept_submission(peer, "", task.queue, options.repo)
        peer.home.tasks.set_code(added, TaskCode(queue=task.queue.id))
        merge_state.admit_task(peer, peer.home.tasks.get_by_row_id(added.row_id))
        added = peer.home.tasks.get_by_row_id(added.row_id)
    if not needs_approval:
        return added
    permissions.request_run_approval(peer, added, task.decision)
    return peer.home.tasks.get_by_row_id(added.row_id)


def _store_as_replica(peer: LocalPeer, added: Task, task: PreparedTask) -> Task:
    """Prepare a task that was just added for its submission to another peer."""
    if task.queue is not None:
        submissions.store_own_queue(peer, task.coordinator, task.queue, task.options.repo)
        peer.home.tasks.set_code(added, TaskCode(queue=task.queue.id))
    submissions.mark_submitted(peer, added, task.coordinator)
    return peer.home.tasks.get_by_row_id(added.row_id)


def _validate_task(
    peer: LocalPeer, text: str, method: str, options: TaskOptions, origin: TaskOrigin, priority: int
) -> tuple[str, str]:
    """Return the validated text and method of a new task, or raise UsageError."""
    if not 0 <= priority <= 4:
        raise UsageError(f"invalid priority {priority}; use 0 (most urgent) to 4")
    method = method or tasks.infer_method(text)
    if method not in tasks.TEXTLESS_METHODS or text:
        text = validate_text(text)
    if method == "sleep" and tasks.parse_sleep_seconds(text) is None:
        raise UsageError(
            f"invalid sleep duration {text[:40]!r}; use a form such as `5 seconds` or `2 minutes`"
        )
    if origin.review_of or origin.review_cost:
        raise UsageError("only a task's coordinator adds reviews; use the option `reviewer`")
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
    if options.terminal:
        validate_terminal(peer, method, options)
    if options.check and method in BUILTIN_METHODS:
        raise UsageError(
            f"the result of the built-in method {method} cannot be checked; remove --check"
        )
    return text, method


def validate_terminal(peer: LocalPeer, method: str, options: TaskOptions) -> None:
    """Check that a new task can run in a tmux session.

    Raises:
        UsageError: The task has no local agent with an interface.
        HumanNeededError: tmux is not installed.
    """
    if options.is_remote:
        raise UsageError(
            "a terminal opens only on this machine; remove --terminal, --on or --squad"
        )
    if method == THINK or not uses_agent(peer, method):
        raise UsageError(f"method {method} has no agent to watch; remove --terminal")
    if not list_candidates(peer, options):
        raise UsageError(
            "none of this task's engines has an interactive interface; remove --terminal, or "
            f"choose one of {', '.join(TERMINAL_ENGINES)} with --engine"
        )
    require_tmux()


def _is_local_method(peer: LocalPeer, method: str) -> bool:
    """Return whether a method exists on this peer; raise UsageError for an unusable skill."""
    is_skill = find_skill(peer, method) is not None
    return is_skill or method in (tasks.AGENT, THINK) or not uses_agent(peer, method)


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
    peer: LocalPeer, task_id: str, files: Sequence[str]
) -> Iterator[tuple[str, ...]]:
    """Copy a new task's input files and yield their names; delete them if the task is not added."""
    try:
        yield copy_task_files(peer, task_id, FILES, files) if files else ()
    finally:
        if files and not peer.home.tasks.exists(task_id):
            shutil.rmtree(get_task_dir(peer, task_id), ignore_errors=True)


def enqueue_due_tasks(peer: LocalPeer) -> None:
    """Open the delayed tasks that are due, and add the due occurrences of recurring tasks."""
    now_ms = peer.clock.wall_ms()
    with peer.home.transaction():
        peer.home.tasks.promote_due(now_ms)
    for template in peer.home.tasks.list_recurring():
        if template.not_before_ms <= now_ms or template.since_ms > now_ms:
            _add_occurrence(peer, template, now_ms)


def _add_occurrence(peer: LocalPeer, template: Task, now_ms: int) -> None:
    """Reschedule a recurring task, and add its occurrence unless the last one is still queued."""
    tasks = peer.home.tasks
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
            tasks.add(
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
        tasks.reschedule(
            template.row_id, next_occurrence_ms(peer, template.options.every, now_ms), now_ms
        )
