"""Predict how a task will run, so that `peer do` can fail or warn before submitting it."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import cache, partial

from peer.agents.selection import billing
from peer.core.local_peer import LocalPeer
from peer.governance.coordinators import find_squad_coordinator
from peer.governance.home_peers import open_home_peer
from peer.governance.squads import list_squad_members
from peer.sessions.repository import find_repository
from peer.storage.tasks.options import TaskOptions
from peer.storage.tasks.rows import Task
from peer.tasks.dispatch import select_engine
from peer.tasks.dispatch.assign import select_coordinator
from peer.tasks.dispatch.select_engine import predict_engine
from peer.tasks.lifecycle.methods import list_methods, uses_agent
from peer.tasks.policy.confinement import describe_missing_confinement
from peer.tasks.submission.checkout_warnings import list_checkout_warnings
from peer.tasks.submission.config_warnings import list_access_warnings, list_config_warnings
from peer.tasks.submission.current_repository import select_repository
from peer.tasks.submission.eligibility import describe_blocker, describe_reviewer_problem
from peer.tasks.submission.plan_file import Plan
from peer.tasks.submission.submit import validate_terminal
from peer.tasks.transfer.allowances import lacks_allowance
from soma_protocol.records import replace
from soma_protocol.tasks import SHELL, infer_method


def is_shared(peer: LocalPeer, options: TaskOptions) -> bool:
    """Return whether a new task's repository would go to another peer, if only for a review."""
    reviewer = peer.full_address(options.reviewer or peer.name)
    return _runs_elsewhere(peer, options) or reviewer != peer.address


def select_current_repository(peer: LocalPeer, is_remote: bool) -> tuple[str, str]:
    """Apply `select_repository` to the current directory."""
    try:
        repository = find_repository(os.curdir)
    except FileNotFoundError:  # The current directory was deleted.
        repository = None
    return select_repository(peer, repository.root if repository else None, is_remote=is_remote)


def prepare_plan(peer: LocalPeer, plan: Plan, *, no_repo: bool) -> tuple[Plan, list[str]]:
    """Choose the repository of each task in a plan, and collect the warnings about the tasks.

    Args:
        peer: The submitting peer.
        plan: The plan. Only its agent tasks get or keep a repository.
        no_repo: Whether to ignore the current repository.

    Raises:
        UsageError: Tasks cannot run in the current repository, or an engine is unknown.
        HumanNeededError: A task needs a local engine and none is installed.
    """
    select_once = cache(partial(select_current_repository, peer))
    predicted = []
    tasks = {}
    warnings = []
    for name, task in plan.tasks.items():
        method = task.method or infer_method(task.text)
        options = task.options
        if not uses_agent(peer, method):
            options = replace(options, repo="")
        elif not options.repo and not no_repo:
            repo, note = select_once(is_shared(peer, options))
            options = replace(options, repo=repo)
            warnings.append(note)
        tasks[name] = task._replace(options=options)
        if (method, options) in predicted:
            continue
        predicted.append((method, options))
        with plan.locate_errors(name):
            assignee = predict_assignee(peer, task.text, method, options, None)
            warnings += collect_warnings(peer, method, options, assignee)
            warnings.append(describe_blocker(peer, method, options) or "")
    return plan._replace(tasks=tasks), list(dict.fromkeys(filter(None, warnings)))


def predict_assignee(
    peer: LocalPeer, text: str, method: str, options: TaskOptions, key: str | None
) -> str | None:
    """Predict which local agent program or remote peer will run a new task.

    Args:
        peer: The submitting peer.
        text: The task description.
        method: The requested method, or "" to infer it from the text.
        options: The task options.
        key: The task's idempotency key, if any.

    Returns:
        A name to show to the user, or None if the task needs no agent, is invalid or exists
        already.

    Raises:
        HumanNeededError: The task needs a local engine and none is installed.
    """
    method = method or infer_method(text)
    if not text.strip() or method not in list_methods(peer):
        return None  # Submitting the task reports the error.
    if key is not None and peer.home.tasks.get_by_key(key) is not None:
        return None
    if options.terminal:
        validate_terminal(peer, method, options)
    if options.on and options.engine and not _runs_elsewhere(peer, options):
        return predict_engine(peer, options) if uses_agent(peer, method) else None
    if options.is_remote:
        worker = options.on or f"a free member of {options.squad}"
        engine = options.engine.partition(":")[0]
        return worker if engine in ("", worker) else f"{engine} on {worker}"
    return predict_engine(peer, options) if uses_agent(peer, method) else None


def collect_warnings(
    peer: LocalPeer, method: str, options: TaskOptions, engine: str | None
) -> list[str]:
    """Return warnings about a task's checkout, a missing sandbox and billing to an API key.

    Args:
        peer: The submitting peer.
        method: The method that will run the task.
        options: The task options.
        engine: The predicted engine, or None if the task needs no agent.
    """
    checkout_warnings = []
    if options.repo:
        checkout_warnings = list_checkout_warnings(
            options.repo, options.check, is_remote=options.is_remote
        )
        checkout_warnings += list_config_warnings(options)
    runs_agent = engine is not None and uses_agent(peer, method)
    if not _may_run_here(peer, options) or not (runs_agent or method == SHELL or options.check):
        return checkout_warnings

    warnings = [*checkout_warnings, describe_missing_confinement(peer, options)]
    if engine is not None and runs_agent and not options.is_remote:
        program = select_engine.get_engine(peer, engine)
        warnings.append(billing.describe_api_keys(peer, engine, program))
    return [warning for warning in warnings if warning]


def describe_limits(peer: LocalPeer, tasks: Sequence[Task]) -> list[str]:
    """Name the coordinators and pending approvals of tasks, and say if this machine may sleep."""
    remote = [
        task for task in tasks if not task.is_finished and _runs_elsewhere(peer, task.options)
    ]
    coordinators = sorted({peer.short_name(task.coordinator) for task in remote} - {""})
    notes = list_access_warnings(peer, tasks)
    is_reviewer = any(task.options.reviewer == peer.address for task in remote)
    is_unfunded = any(lacks_allowance(peer, task) for task in remote)
    if coordinators:
        may_sleep = not is_reviewer and all(task.coordinator or task.is_finished for task in tasks)
        suffix = ", so this machine may sleep" if may_sleep and not is_unfunded else ""
        if local := [name for name in coordinators if _is_in_this_home(peer, name)]:
            suffix = f" on this machine, so keep it awake; next: `peer tick --as {local[0]}`"
        if any(_has_unsent_messages_for(peer, name) for name in coordinators):
            suffix = ", but not sent yet; run `peer tick` before this machine sleeps"
        notes.append(f"coordinated by {' and '.join(coordinators)}{suffix}")
    if is_unfunded:
        notes.append("keep this machine awake: the work waits for the charter's budget to recover")
    if any(not task.coordinator for task in remote):
        notes.append("keep this machine awake: it is the coordinator, which assigns the work")
    elif is_reviewer:
        notes.append("keep this machine awake: it is the reviewer")
    notes += dict.fromkeys(filter(None, (describe_reviewer_problem(peer, task) for task in tasks)))
    for squad in sorted({task.options.squad for task in remote} - {""}):
        if not find_squad_coordinator(peer, squad):
            notes.append(f"to let it sleep next time: `peer squad coordinator {squad} NAME`")
    return notes


def describe_unconfirmed_start(tasks: Sequence[Task]) -> str:
    """Return a warning if a repository task has not been accepted by its coordinator yet, or ""."""
    if not any(task.state == "submitted" and task.options.repo for task in tasks):
        return ""
    return "not accepted by the coordinator yet; see `peer tasks`, or use --wait-start next time"


def _is_in_this_home(peer: LocalPeer, name: str) -> bool:
    with open_home_peer(peer, peer.full_address(name)) as other:
        return other is not None


def _has_unsent_messages_for(peer: LocalPeer, name: str) -> bool:
    """Return whether a submission or another message for a peer is not in the shared folder yet."""
    address = peer.full_address(name)
    return bool(
        any(recipient == address for _, recipient in peer.home.task_sync.list_unsent_submissions())
        or peer.home.sent.list_waiting(address, 1)
        or any(page.placed_at is None for page in peer.home.sent.list_open_pages(address))
    )


def _may_run_here(peer: LocalPeer, options: TaskOptions) -> bool:
    """Return whether the local peer may give a new task to its own workers."""
    if options.on and peer.full_address(options.on) != peer.address:
        return False
    if not options.squad:
        return True
    is_member = peer.name in list_squad_members(peer, options.squad)
    return is_member and not select_coordinator(peer, options)


def _runs_elsewhere(peer: LocalPeer, options: TaskOptions) -> bool:
    return bool(options.squad or (options.on and peer.full_address(options.on) != peer.address))
