"""The Python API for handing an interactive session to a background task, and taking it back."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from peer.extensions.tasks.api import Tasks
from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.clock import sleep_ms
from peer.kernel.storage.paths import expand_user_path
from soma_protocol.errors import SomaError

if TYPE_CHECKING:
    from peer.extensions.handoff.prepare import PreparedHandoff
    from peer.extensions.handoff.take_back import ReturnOutcome, ReturnPlan
    from peer.extensions.tasks.storage.options import TaskOptions
    from peer.extensions.tasks.storage.rows import Task
    from peer.extensions.tasks.views.models import TaskSummary
    from peer.interfaces.api.peer import Peer

STOP_WAIT_MS = 120_000
_POLL_INTERVAL_MS = 1_000


class Handoffs:
    """Hands the interactive sessions of a peer to background tasks, and takes them back."""

    def __init__(self, peer: Peer) -> None:
        self.peer = peer

    def hand_off(
        self,
        text: str = "",
        *,
        options: TaskOptions | None = None,
        session: str = "",
        on_warning: Callable[[str], object] = lambda warning: None,
    ) -> TaskSummary:
        """Continue a session as a private task, with its conversation and uncommitted files.

        Repeating the call with the same files returns the same task.

        Args:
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
        from peer.extensions.handoff.prepare import prepare_handoff
        from peer.extensions.tasks.storage.options import DEFAULT_TASK_OPTIONS

        options = options or DEFAULT_TASK_OPTIONS
        handoff = prepare_handoff(self.peer.local, text, options, "script", session=session)
        for line in (*handoff.steps, *handoff.warnings):
            on_warning(line)
        return self.submit_handoff(handoff, on_warning)[0]

    def submit_handoff(
        self, handoff: PreparedHandoff, on_warning: Callable[[str], object] = lambda warning: None
    ) -> tuple[TaskSummary, bool]:
        """Submit a handoff, and return its task and whether that is new. Raises like `hand_off`.

        Args:
            handoff: The result of `peer.extensions.handoff.prepare.prepare_handoff`.
            on_warning: Called with each warning that the preview did not have.
        """
        from peer.extensions.handoff.prepare import submit_handoff

        submitted = submit_handoff(self.peer.local, handoff)
        [task] = Tasks(self.peer).start_worker_for(submitted.tasks)
        for warning in submitted.warnings:
            on_warning(warning)
        return task, submitted.is_new

    def take_back_handoff(
        self,
        id: str = "",
        *,
        confirm: Callable[[ReturnPlan], Collection[str]] = lambda plan: (),
        worktree: str = "",
        markers: bool = False,
        wait: bool = True,
        log: Callable[[str], object] = lambda line: None,
    ) -> ReturnOutcome:
        """Stop a handoff, and merge its work into the user's files as uncommitted changes.

        Args:
            id: The task's id or a prefix of it. The default is the current working tree's handoff.
            confirm: Called before any file changes, with a plan that has the `diff`. It raises to
                decline, or returns the accepted paths of findings and of `list_hidden_files()`.
            worktree: The path of a new git worktree that gets the work instead.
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
        from peer.extensions.handoff import take_back
        from peer.extensions.handoff.returned_turns import find_open_session, format_resume_command
        from peer.extensions.tasks.dispatch.launcher import start_worker

        Tasks(self.peer).sync_tasks()
        task = take_back.select_handoff(self.peer.local, id.lower())
        directory = worktree and os.path.abspath(expand_user_path(worktree))
        if was_active := not take_back.is_settled(task):
            take_back.check_destination(self.peer.local, task, directory)
        try:
            task = self._stop_handoff(task, log, may_wait=wait)
            plan = take_back.plan_return(self.peer.local, task, directory, with_markers=markers)
            task = take_back.apply_return(self.peer.local, plan, confirm(plan))
        except BaseException:  # After Ctrl-C too, the user must learn that the agent has stopped.
            if was_active:
                log(f"the agent was told to stop; `peer task retry {task.id[:8]}` restarts it")
            raise
        start_worker(self.peer.local)
        attempts = self.peer.home[TaskStore].list_attempts(task)
        is_lost = bool(attempts) and attempts[-1].outcome in ("lease_expired", "moved")
        session = find_open_session(self.peer.local, task)
        return take_back.ReturnOutcome(
            task=task.id,
            directory=plan.directory,
            files=tuple(file.path for file in plan.diff.files),
            conflicts=plan.conflicts,
            is_complete=take_back.is_settled(plan.step.task) and not is_lost,
            session=session,
            resume_command=None if session else format_resume_command(task),
        )

    def _stop_handoff(self, task: Task, log: Callable[[str], object], *, may_wait: bool) -> Task:
        """Stop a handoff and wait for its work, or raise SomaError if that does not arrive."""
        from peer.extensions.handoff import take_back
        from peer.extensions.tasks.dispatch.launcher import start_worker

        task = take_back.request_stop(self.peer.local, task)
        start_worker(self.peer.local)
        if take_back.is_settled(task) or not may_wait:
            return task
        log(f"stopping the agent; waiting up to {STOP_WAIT_MS // 1_000} s for its work")
        deadline_ms = self.peer.local.clock.monotonic_ms() + STOP_WAIT_MS
        while not take_back.is_settled(task):
            if self.peer.local.clock.monotonic_ms() >= deadline_ms:
                if self.peer.warning:
                    log(self.peer.warning)
                summary = Tasks(self.peer).task(task.id)
                name = summary.coordinator if task.pending_action else summary.worker
                choice = "take the last work received" if task.latest_commit else "go on without it"
                raise SomaError(
                    f"{name} has not delivered its work and may be offline, so nothing was changed",
                    f"try again later, or {choice} with "
                    f"`peer handoff back {task.id[:8]} --no-wait`",
                )
            sleep_ms(_POLL_INTERVAL_MS)
            Tasks(self.peer).sync_tasks()
            task = take_back.request_stop(self.peer.local, task)
        return task
