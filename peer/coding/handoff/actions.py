"""Hand an interactive session to a background task, and take it back. This is the Python API."""

from __future__ import annotations

from collections.abc import Callable, Collection

from peer.coding.handoff import take_back
from peer.coding.handoff.prepare import PreparedHandoff, prepare_handoff, submit_handoff
from peer.coding.handoff.returned_turns import (
    find_open_session,
    format_resume_command,
    list_returned_turns,
)
from peer.coding.handoff.take_back import ReturnOutcome, ReturnPlan
from peer.coding.tasks.dispatch.launcher import start_worker
from peer.coding.tasks.storage.options import DEFAULT_TASK_OPTIONS, TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.syncing import await_saved_work, start_worker_for, sync_tasks
from peer.coding.tasks.views.models import TaskSummary
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import SomaError

STOP_WAIT_MS = 120_000


def hand_off(
    peer: LocalPeer,
    text: str = "",
    *,
    options: TaskOptions = DEFAULT_TASK_OPTIONS,
    session: str = "",
    on_warning: Callable[[str], object] = lambda warning: None,
) -> TaskSummary:
    """Continue a session as a private task, with its conversation and uncommitted files.

    Repeating the call with the same files returns the same task.

    Args:
        peer: The local peer.
        text: A note for the agent. It is required if there is no conversation.
        options: The peer (`on`), the `engine` and the `repo`, which is by default the current.
        session: The session's name or its program's id. The default is the repository's.
        on_warning: Called with each line of the preview before anything is sent, and with
            each later warning.

    Raises:
        UsageError: The session is ambiguous or already handed off, or the files cannot be sent.
        NotFoundError: The session or the peer is unknown.
        HumanNeededError: The caller or the recipient is not permitted, or no agent is ready.
    """
    handoff = prepare_handoff(peer, text, options, "script", session=session)
    for line in (*handoff.steps, *handoff.warnings):
        on_warning(line)
    return submit_prepared_handoff(peer, handoff, on_warning)[0]


def submit_prepared_handoff(
    peer: LocalPeer,
    handoff: PreparedHandoff,
    on_warning: Callable[[str], object] = lambda warning: None,
) -> tuple[TaskSummary, bool]:
    """Submit a handoff, and return its task and whether that is new. Raises like `hand_off`.

    Args:
        peer: The local peer.
        handoff: The result of `peer.coding.handoff.prepare.prepare_handoff`.
        on_warning: Called with each warning that the preview did not have.
    """
    submitted = submit_handoff(peer, handoff)
    [task] = start_worker_for(peer, submitted.tasks)
    for warning in submitted.warnings:
        on_warning(warning)
    return task, submitted.is_new


def take_back_handoff(
    peer: LocalPeer,
    id: str = "",
    *,
    confirm: Callable[[ReturnPlan], Collection[str]] = lambda plan: (),
    markers: bool = False,
    wait: bool = True,
    log: Callable[[str], object] = lambda line: None,
) -> ReturnOutcome:
    """Stop a handoff, and merge its work into the user's files as uncommitted changes.

    Args:
        peer: The local peer.
        id: The task's id or a prefix of it. The default is the current working tree's handoff.
        confirm: Called before any file changes, with a plan that has the `diff`. It raises to
            decline, or returns the accepted paths of findings.
        markers: Whether to write conflicting lines between markers instead of raising.
        wait: Whether to wait up to two minutes for the work of a running agent.
        log: Receives progress messages.

    Raises:
        NotFoundError: There is no such handoff.
        UsageError: The task is not a handoff, or several are open.
        MergeError: The work conflicts with the user's files, or cannot be written.
        HumanNeededError: A file needs acceptance, or the caller is an agent.
        SomaError: The work has not arrived in time.
    """
    sync_tasks(peer)
    task = take_back.select_handoff(peer, id.lower())
    if was_active := not take_back.is_settled(task):
        take_back.open_branch(peer, task)  # A refusal must not stop the agent.
    try:
        task = _stop_handoff(peer, task, log, may_wait=wait)
        plan = take_back.plan_return(peer, task, with_markers=markers)
        task = take_back.apply_return(peer, plan, confirm(plan))
    except BaseException:  # After Ctrl-C too, the user must learn that the agent has stopped.
        if was_active:
            log(f"the agent was told to stop; `peer task retry {task.id[:8]}` restarts it")
        raise
    start_worker(peer)
    session = find_open_session(peer, task)
    return take_back.ReturnOutcome(
        task=task.id,
        directory=plan.directory,
        files=tuple(file.path for file in plan.diff.files),
        conflicts=plan.conflicts,
        is_complete=take_back.is_settled(plan.step.task),
        session=session,
        resume_command=None if session else format_resume_command(task),
        omissions=tuple(list_returned_turns(peer, task).omissions),
    )


def _stop_handoff(
    peer: LocalPeer, task: Task, log: Callable[[str], object], *, may_wait: bool
) -> Task:
    """Stop a handoff and wait for its work, or raise SomaError if that does not arrive."""
    task = take_back.request_stop(peer, task)
    start_worker(peer)
    if take_back.is_settled(task) or not may_wait:
        return task
    log(f"stopping the agent; waiting up to {STOP_WAIT_MS // 1_000} s for its work")
    if delay := await_saved_work(peer, task, STOP_WAIT_MS):
        choice = "take the last work received" if task.latest_commit else "go on without it"
        raise SomaError(
            f"{delay} and may be offline, so nothing was changed",
            f"try again later, or {choice} with `peer handoff back {task.id[:8]} --no-wait`",
        )
    return peer.home[TaskStore].get(task.id)
