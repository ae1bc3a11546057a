"""Open the interface of a task's agent in the user's terminal (`peer task attach`).

Only a worker ever runs an agent. This module takes the task's attach lock, makes the task ready if
it is not running, and waits for its worker, which sees the lock and switches to the interface. The
sandbox, halts, leases and the saving of work are therefore the same as in the background.

A question or a result that awaits review stays in the task's row. Unless the agent replaces it, the
task returns to that state afterwards, even if this process is killed.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from peer.core import lock
from peer.core.caller import get_agent_name
from peer.core.clock import sleep_ms
from peer.core.local_peer import LocalPeer
from peer.core.task_paths import get_task_dir
from peer.governance.authorization import get_authorization
from peer.governance.refresh import read_local_documents
from peer.governance.squads import describe_squad
from peer.platform.pseudo_terminal import HAS_PSEUDO_TERMINALS
from peer.platform.terminal import is_terminal
from peer.storage.paths import make_private_folder
from peer.storage.tasks.rows import Task
from peer.tasks.budgets import limits
from peer.tasks.dispatch.launcher import start_worker
from peer.tasks.lifecycle import merge_state, transitions
from peer.tasks.lifecycle.methods import uses_agent
from peer.tasks.submission import commands
from peer.terminal import viewer
from peer.terminal.state import ATTACH_LOCK, ATTACH_SOCKET, FINISH_MARKER, OPEN_ERROR, has_interface
from peer.terminal.tmux import TmuxSession
from soma_protocol.errors import HumanNeededError, SomaError, UsageError

_POLL_INTERVAL_S = 0.2
_WORKER_CHECK_INTERVAL_MS = 10_000
_SAVE_WAIT_MS = 15_000
_EXIT_WAIT_MS = 1_000
_LOCK_ATTEMPTS = 10
_LOCK_RETRY_MS = 20


def attach_task(peer: LocalPeer, task: Task, *, finish: bool, log: Callable[[str], None]) -> None:
    """Show the interface of a task's agent until the user leaves it or the task ends.

    Args:
        peer: The local peer.
        task: The task.
        finish: Whether the task's files become its result when the user quits the interface.
        log: Receives a line for the user before the wait for the worker.

    Raises:
        UsageError: The task cannot be attached to, or this process has no terminal.
        HumanNeededError: The caller is an agent, or the peer is halted.
        SomaError: The task stopped before its interface opened.
    """
    if get_agent_name(peer.caller):
        raise HumanNeededError("only the user can attach to a task; agents use `peer task tell`")
    _check_task(peer, task)
    _check_terminal(task)
    _check_halt(peer)
    folder = get_task_dir(peer, task.id)
    make_private_folder(folder)
    tmux = TmuxSession(folder)
    with _hold_attach_lock(folder, task):
        marker = Path(folder, FINISH_MARKER)
        error_file = Path(folder, OPEN_ERROR)
        marker.unlink(missing_ok=True)
        error_file.unlink(missing_ok=True)
        if finish:
            marker.touch()
        with viewer.listen_for_worker(os.path.join(folder, ATTACH_SOCKET)) as server:
            _make_ready(peer, task)
            log(f"opening the agent of task {task.id[:8]}")
            connection = _wait_for_worker(peer, task, server, tmux)
        if connection is not None:
            viewer.show_interface(connection)
        elif not tmux.join() and tmux.is_running():  # tmux has printed the reason.
            raise SomaError("tmux cannot use this terminal", "check the variable TERM")
        if error_file.exists():
            raise SomaError(error_file.read_text(encoding="utf-8"))
    _wait_for_next_state(peer, task)


def _wait_for_next_state(peer: LocalPeer, task: Task) -> None:
    """Give the worker time to end the attempt, so that the user is told the resulting state."""
    started_ms = peer.clock.monotonic_ms()
    while (task := peer.home.tasks.get_by_row_id(task.row_id)).state == "running":
        is_ending = task.result is not None or task.question is not None
        if peer.clock.monotonic_ms() - started_ms > (_SAVE_WAIT_MS if is_ending else _EXIT_WAIT_MS):
            return
        sleep_ms(_LOCK_RETRY_MS)


def _check_terminal(task: Task) -> None:
    remedy = f"follow the task with `peer task log --follow {task.id[:8]}`"
    if not HAS_PSEUDO_TERMINALS:
        raise UsageError(f"attaching needs WSL on Windows; {remedy}")
    if not (is_terminal(sys.stdin) and is_terminal(sys.stdout)):
        raise UsageError(f"attaching needs a terminal for input and output; {remedy}")


def _check_halt(peer: LocalPeer) -> None:
    read_local_documents(peer)
    if get_authorization(peer).halted:
        raise HumanNeededError("this peer is halted, so no agent may run; see `peer status`")


def _check_task(peer: LocalPeer, task: Task) -> None:
    """Raise UsageError unless a local worker can open an interface for a task."""
    short_id = task.id[:8]
    if not uses_agent(peer, task.method) or not task.can_ask:
        raise UsageError(
            f"task {short_id} has no agent that you can steer; see `peer task show {short_id}`"
        )
    if task.assignee == peer.address:
        raise UsageError(f"you have claimed task {short_id}; end it with `peer task done`")
    if task.state != "running" or not task.runs_here:
        _check_ownership(peer, task)
        _check_state(task)
        # The worker would fail the task, and with it a result that awaits review.
        if budget := limits.find_exhausted_budget(peer, task):
            raise UsageError(f"the agent of task {short_id} cannot run: {budget.exhausted_reason}")
    runs = peer.home.tasks.list_runs(task)
    is_current = runs and (task.state != "running" or runs[-1].attempt == task.attempt)
    engine = runs[-1].engine if is_current else task.options.engine.partition(":")[0]
    if engine and not has_interface(peer, engine):
        raise UsageError(
            f"the engine {engine[:40]} has no interactive interface; see the task with "
            f"`peer task show {short_id}`"
        )


def _check_ownership(peer: LocalPeer, task: Task) -> None:
    short_id = task.id[:8]
    if task.state == "running" and task.assignee:
        raise UsageError(
            f"task {short_id} runs on {peer.short_name(task.assignee)}; run `peer task attach "
            f"{short_id}` there, or `peer task tell {short_id} TEXT` here"
        )
    if task.is_foreign:
        raise UsageError(
            f"task {short_id} belongs to {peer.short_name(task.submitter)}; you can attach only "
            "while it runs on this machine"
        )
    if task.options.is_remote:
        place = peer.short_name(task.options.on) or describe_squad(peer, task.options.squad)
        raise UsageError(f"task {short_id} is for {place}; attach there while it runs")


def _check_state(task: Task) -> None:
    short_id = task.id[:8]
    if task.state == "done":
        raise UsageError(
            f"task {short_id} is done; continue from its result with `peer do --terminal --after "
            f"{short_id} TEXT`"
        )
    if task.state == "cancelled":
        raise UsageError(f"task {short_id} was cancelled; run `peer task retry {short_id}` first")
    if task.options.every:
        raise UsageError(
            f"task {short_id} is recurring; attach to one of its runs in `peer task list`"
        )
    if task.state in ("merging", "reviewing"):
        raise UsageError(
            f"the result of task {short_id} is being checked; see `peer task log --follow "
            f"{short_id}`"
        )
    is_blocked = task.open_dependencies or task.awaiting_approval
    if is_blocked or merge_state.is_paused_by_baseline(task):
        raise UsageError(f"task {short_id} cannot start yet; see `peer task show {short_id}`")


@contextmanager
def _hold_attach_lock(folder: str, task: Task) -> Iterator[None]:
    for _ in range(_LOCK_ATTEMPTS):  # A process that only tests the lock holds it for an instant.
        with lock.try_acquire(folder, ATTACH_LOCK) as is_acquired:
            if is_acquired:
                yield
                return
        sleep_ms(_LOCK_RETRY_MS)
    raise UsageError(f"task {task.id[:8]} is attached in another terminal; leave it there first")


def _make_ready(peer: LocalPeer, task: Task) -> None:
    """Let a worker start a task that is waiting, has failed or needs the user."""
    store = peer.home.tasks
    with peer.home.transaction():
        task = store.get_by_row_id(task.row_id)
        now_ms = peer.clock.wall_ms()
        _check_task(peer, task)
        if task.state == "failed":
            commands.apply_command(peer, task, "retry", "", {}, "")
        elif task.state == "needs_input":
            store.apply_event(task, "answered", now_ms, question=task.question)
        elif task.state == "review":
            store.reopen_result(task, transitions.drop_verdicts(task), now_ms)
        elif task.state == "waiting":
            store.update(task.row_id, not_before_ms=0)
            store.promote_due(now_ms)


def _wait_for_worker(
    peer: LocalPeer, task: Task, server: socket.socket, tmux: TmuxSession
) -> socket.socket | None:
    """Return the worker's connection, or None once the task's tmux session can be joined."""
    started_ms = None
    last_state = ""
    while not tmux.is_running():
        interruptions = task.interruptions
        task = peer.home.tasks.get_by_row_id(task.row_id)
        if task.state == "waiting" and task.interruptions > interruptions:
            _make_ready(peer, task)  # The new worker has requeued the attempt of a dead one.
            continue
        is_in_baseline = task.state == "waiting" and task.code.needs_baseline and not task.reason
        if task.state not in ("open", "running") and not is_in_baseline:
            raise SomaError(
                f"task {task.id[:8]} stopped running before its agent opened"
                + (f" ({task.reason})" if task.reason else ""),
                f"see `peer task show {task.id[:8]}`",
            )
        _check_task(peer, task)
        now_ms = peer.clock.monotonic_ms()
        is_newly_open = task.state == "open" and last_state != "open"
        if started_ms is None or is_newly_open or now_ms - started_ms > _WORKER_CHECK_INTERVAL_MS:
            _check_halt(peer)
            start_worker(peer, task.id if task.state == "open" else "")
            started_ms = now_ms
        last_state = task.state
        if (connection := viewer.accept_worker(server, _POLL_INTERVAL_S)) is not None:
            return connection
    return None
