"""The Python API of background tasks.

    with Peer.open() as peer:
        task = Tasks(peer).do("Summarize the open incidents.", wait=600)

The methods import their dependencies lazily, because `peer status` loads this module.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.extensions.tasks.hooks import TaskHooks
from peer.extensions.tasks.policy.hooks import ResultHooks
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.options import (
    DEFAULT_TASK_OPTIONS,
    USER_ORIGIN,
    TaskOptions,
    TaskOrigin,
)
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.storage.transfers import TransferStore
from peer.extensions.tasks.wire.tasks import PLAN, SETTLED_STATES
from peer.kernel.base.caller import Caller, get_agent_name, require_user
from peer.kernel.base.clock import sleep_ms
from peer.kernel.extension_points import list_hooks
from peer.kernel.storage import state_keys
from soma_protocol.errors import ShareError, SomaError, TimedOutError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.extensions.tasks.policy.acceptance import Finding
    from peer.extensions.tasks.progress.start import StartStatus
    from peer.extensions.tasks.storage.rows import Task
    from peer.extensions.tasks.submission.plan_file import Plan
    from peer.extensions.tasks.submission.prepare import PreparedTasks
    from peer.extensions.tasks.views.models import TaskSummary
    from peer.interfaces.api.peer import Peer
    from peer.kernel.base.text import Row

__all__ = ["TaskOptions", "Tasks"]

_POLL_INTERVAL_MS = 250
_RUNNING_TICK_WAIT_MS = 8_000
_MAIL_CHECK_INTERVAL_MS = 2_000
_SILENCE_CHECK_INTERVAL_MS = 30_000
_WORKER_CHECK_INTERVAL_MS = 10_000


class Tasks:
    """Submits, inspects and controls the background tasks of a peer."""

    def __init__(self, peer: Peer, on_stall: Callable[[str], object] | None = None) -> None:
        """Wrap an open peer. `on_stall` gets a message whenever an awaited task stalls."""
        self.peer = peer
        self._on_stall = on_stall
        self._announced_stall: tuple[str, str] | None = None

    def do(
        self,
        text: str,
        *,
        method: str = "",
        options: TaskOptions | None = None,
        origin: TaskOrigin | None = None,
        key: str | None = None,
        priority: int = 2,
        after: Sequence[str] = (),
        attach: Sequence[str] = (),
        wait: float | None = None,
        on_warning: Callable[[str], object] = lambda warning: None,
    ) -> TaskSummary:
        """Submit a task for an agent or a built-in method to run in the background.

        If an agent's session submits the task, the end of the task wakes that session.

        Args:
            text: The task description.
            method: The method that runs the task. Inferred from the text by default.
            options: Where, when and how the task runs. For example, `TaskOptions(repo=".",
                uncommitted=True)` starts it from the working tree.
            origin: The facts about its creation, if the user is not its author.
            key: An idempotency key. Submitting the same key again does not create a second task.
            priority: From 0 (most urgent) to 4.
            after: The ids of tasks that must finish first.
            attach: Paths of files to give to the task.
            wait: Block for at most this many seconds, as `wait_for` does.
            on_warning: Called with each warning that `peer do` would print.

        Returns:
            The task, which may be waiting for a steward's approval.

        Raises:
            UsageError: The task or its options are invalid.
            NotFoundError: A dependency, the target peer or the squad does not exist.
            HumanNeededError: The caller is not permitted to submit this task.
            TimedOutError: The task did not finish within `wait` seconds. It keeps running.
        """
        from peer.extensions.tasks.submission.prepare import prepare_tasks
        from peer.extensions.tasks.submission.request import NewTask

        options = options or DEFAULT_TASK_OPTIONS
        request = NewTask(text, method, options, priority, tuple(after), tuple(attach))
        origin = origin or USER_ORIGIN
        prepared = prepare_tasks(self.peer.local, request, "script", key=key, origin=origin)
        [submitted], _ = self.submit_prepared(prepared, on_warning)
        return submitted if wait is None else self.wait_for(submitted, wait)

    def submit_plan(
        self,
        plan: Plan,
        *,
        key: str = "",
        on_warning: Callable[[str], object] = lambda warning: None,
    ) -> tuple[list[TaskSummary], bool]:
        """Submit all tasks of a plan, or none.

        Args:
            plan: The result of `peer.extensions.tasks.submission.plan_file.read_plan`.
            key: Distinguishes this submission from others of the same plan on the same commit.
            on_warning: Called with each warning that `peer do` would print.

        Returns:
            The tasks in the order of the file, and False if they had been submitted before.

        Raises:
            UsageError: A task is invalid.
            NotFoundError: A target peer or squad does not exist.
            HumanNeededError: The caller is not permitted to submit one of the tasks.
        """
        from peer.extensions.tasks.submission.prepare import prepare_tasks

        prepared = prepare_tasks(self.peer.local, plan, "script", key=key)
        return self.submit_prepared(prepared, on_warning)

    def submit_prepared(
        self, prepared: PreparedTasks, on_warning: Callable[[str], object] = lambda warning: None
    ) -> tuple[list[TaskSummary], bool]:
        """Submit a request and start a worker. Returns and raises the same as `submit_plan`.

        Args:
            prepared: The result of `peer.extensions.tasks.submission.prepare.prepare_tasks`.
            on_warning: Called with each warning that `peer do` would print.
        """
        from peer.extensions.tasks.submission.submit import submit_tasks

        for line in prepared.describe_snapshots(self.peer.local):
            on_warning(line)
        if any(task.options.repo for task in prepared.tasks.values()):
            self.refresh_results()  # A submission rebuilds the unmerged tasks.
        submitted = submit_tasks(self.peer.local, prepared)
        tasks = self.start_worker_for(submitted.tasks)
        for warning in submitted.warnings:
            on_warning(warning)
        return tasks, submitted.is_new

    def wait_for_plan(self, tasks: Sequence[TaskSummary], seconds: float) -> list[TaskSummary]:
        """Block until no task of a plan can continue without a human, and return the new states.

        Args:
            tasks: The tasks that `submit_plan` returned.
            seconds: The timeout.

        Raises:
            TimedOutError: The plan has not finished in time. It keeps running.
        """
        store = self.peer.home[TaskStore]
        clock = self.peer.local.clock
        deadline_ms = clock.monotonic_ms() + seconds * 1000
        while True:
            rows = store.list_by_plan(tasks[0].plan or "")
            unfinished_ids = {row.id for row in rows if not row.is_finished}
            active = [
                row
                for row in rows
                if not _is_finished_or_blocked(row)
                and unfinished_ids.isdisjoint(other.id for other in store.list_dependencies(row))
            ]
            if not active:
                self._publish_results(rows)
                return [self._as_task(self._mark_seen(store.get(task.id))) for task in tasks]
            remaining_ms = deadline_ms - clock.monotonic_ms()
            if remaining_ms <= 0:
                raise TimedOutError(
                    self._describe_obstacle(active)
                    or "the plan has not finished yet; see `peer task list`"
                )
            # Waiting for a remote task also fetches the results of the other remote tasks.
            row = next((row for row in active if row.options.is_remote), active[0])
            with suppress(TimedOutError):
                wait_ms = min(remaining_ms, 2 * _WORKER_CHECK_INTERVAL_MS)
                self.wait_for(self._as_task(row), wait_ms / 1000)

    def cancel_plan(self, id: str, reason: str = "") -> list[TaskSummary]:
        """Cancel the unfinished and failed tasks of a plan, and return them.

        Args:
            id: The id of any task of the plan, or a prefix of it.
            reason: An explanation to store with the tasks.

        Raises:
            NotFoundError: The task is unknown.
            UsageError: The task belongs to no plan, or nothing is left to cancel.
        """
        from peer.extensions.tasks.submission import commands

        tasks = commands.cancel_plan(self.peer.local, id, reason)
        return self.start_worker_for([self._mark_seen(task) for task in tasks])

    def retry_plan(self, id: str, *, budget: float | None = None) -> list[TaskSummary]:
        """Restart the failed and cancelled tasks of a plan, and return them.

        Args:
            id: The id of any task of the plan, or a prefix of it.
            budget: The plan's new budget in dollars, including the cost so far. Zero is no limit.

        Raises:
            NotFoundError: The task is unknown.
            UsageError: The task belongs to no plan, or nothing can be retried.
            HumanNeededError: An agent wants to change the budget.
        """
        from peer.extensions.tasks.submission import commands

        return self.start_worker_for(commands.retry_plan(self.peer.local, id, budget))

    def wait_for(
        self,
        task: TaskSummary,
        seconds: float,
        *,
        wait_if_deferred: bool = True,
        on_change: Callable[[TaskSummary], object] | None = None,
    ) -> TaskSummary:
        """Block until a task has finished or needs a human, and return its new state.

        A worker that dies is restarted. While the task is assigned to a remote peer, this peer
        ticks whenever mail arrives.

        Args:
            task: The task to wait for.
            seconds: The timeout.
            wait_if_deferred: If False, also return when the task is postponed.
            on_change: Called with the task at the start, and whenever it has changed.

        Raises:
            TimedOutError: The task has not finished in time. It keeps running.
        """
        previous: Task | None = None

        def is_over(row: Task) -> bool:
            nonlocal previous
            if on_change and row != previous:
                on_change(self._as_task(row))
            previous = row
            return _is_finished_or_blocked(row) or (row.state == "waiting" and not wait_if_deferred)

        task = self._wait_until(task, seconds, is_over)
        self._publish_results([self.peer.home[TaskStore].get(task.id)])
        return task

    def wait_for_start(
        self,
        ids: Sequence[str],
        seconds: float,
        on_progress: Callable[[StartStatus, float], object] = lambda status, elapsed_s: None,
    ) -> StartStatus:
        """Tick until some tasks are accepted and their baselines have passed, or they cannot start.

        Args:
            ids: The ids of the tasks.
            seconds: The timeout, after which the returned status `is_pending`.
            on_progress: Called several times a second, with the status and the elapsed seconds.
        """
        from peer.extensions.tasks.dispatch.launcher import start_worker
        from peer.extensions.tasks.progress.start import assess_start

        clock = self.peer.local.clock
        started_ms = clock.monotonic_ms()
        is_remote = any(self.peer.home[TaskStore].get(id).options.is_remote for id in ids)
        refresh_at_ms = poll_at_ms = 0
        problem = None
        while True:
            elapsed_ms = clock.monotonic_ms() - started_ms
            if elapsed_ms >= refresh_at_ms:
                refresh_at_ms = elapsed_ms + _WORKER_CHECK_INTERVAL_MS
                start_worker(self.peer.local)
                problem = self._try_tick() if is_remote else None  # This also reads heartbeats.
            elif is_remote and elapsed_ms >= poll_at_ms:
                poll_at_ms = elapsed_ms + _MAIL_CHECK_INTERVAL_MS
                self.sync_tasks()
            status = assess_start(self.peer.local, ids)
            if problem and (status.is_pending or status.stage == "offline"):
                status = replace(status, detail=problem, remedy="see `peer status`")
            # A folder that has just come online may still hold an old heartbeat.
            may_be_stale = status.stage == "offline" and elapsed_ms < _WORKER_CHECK_INTERVAL_MS
            if not (status.is_pending or may_be_stale) or elapsed_ms >= seconds * 1000:
                return status
            on_progress(status, elapsed_ms / 1000)
            sleep_ms(_POLL_INTERVAL_MS)

    def _try_tick(self) -> str | None:
        """Complete a tick, or return the reason why that is not possible now."""
        try:
            self._complete_tick()
        except SomaError as error:
            return str(error)
        return None

    def _wait_until(
        self, task: TaskSummary, seconds: float, is_over: Callable[[Task], bool]
    ) -> TaskSummary:
        """Poll a task until `is_over` holds."""
        from peer.extensions.tasks.dispatch.launcher import start_worker

        clock = self.peer.local.clock
        started_ms = worker_checked_ms = clock.monotonic_ms()
        changes = None
        mail_checked_ms = started_ms - _MAIL_CHECK_INTERVAL_MS
        while not is_over(row := self.peer.home[TaskStore].get(task.id)):
            now_ms = clock.monotonic_ms()
            if now_ms - started_ms >= seconds * 1000:
                short_id = task.id[:8]
                raise TimedOutError(
                    self._describe_obstacle([row])
                    or f"task {short_id} has not finished yet; follow it with `peer task log "
                    f"--follow {short_id}`"
                )
            if now_ms - worker_checked_ms >= _WORKER_CHECK_INTERVAL_MS:
                start_worker(self.peer.local)
                self._announce_stall(row)
                worker_checked_ms = now_ms
            if (
                row.options.is_remote or row.state == "reviewing"
            ) and now_ms - mail_checked_ms >= _MAIL_CHECK_INTERVAL_MS:
                changes = self._tick_if_changed(changes)
                mail_checked_ms = now_ms
            sleep_ms(_POLL_INTERVAL_MS)
        return self._as_task(self._mark_seen(row))

    def _publish_results(self, tasks: Sequence[Task]) -> None:
        for hooks in list_hooks(ResultHooks):
            hooks.publish(self.peer.local, tasks)

    def _mark_seen(self, task: Task) -> Task:
        """Return a task, and record that the calling session needs no notice if it has ended."""
        from peer.extensions.tasks.storage.session_tasks import mark_tasks_seen

        if self.peer.caller.session_id and task.state in SETTLED_STATES:
            mark_tasks_seen(self.peer.local, self.peer.caller.session_id, [task.id])
        return task

    def _tick_if_changed(self, last_changes: object) -> object:
        """Tick if the shared folder changed, and return the value to pass in the next call."""
        from peer.kernel.mail.mailbox import poll_for_changes

        with suppress(ShareError):
            changes = poll_for_changes(self.peer.home, self.peer.identity).changes
            if (
                changes != last_changes or self._is_check_due()
            ) and self.peer.tick().state != "busy":
                return changes
        return last_changes

    def sync_tasks(self) -> None:
        """Tick if other peers have this peer's tasks and their stored state may be out of date.

        If that fails, `peer.warning` says that the tasks may be out of date.
        """
        self.peer.warning = None
        if not self.peer.home[TaskStore].has_delegated():
            return
        from peer.kernel.mail.mailbox import poll_for_changes

        try:
            poll = poll_for_changes(self.peer.home, self.peer.identity)
            self.peer.warning = poll.warning
            has_input = poll.changes or self.peer.home.received.count_ready_items()
            if not poll.warning and (has_input or self._is_check_due()):
                self._complete_tick()
        except SomaError as error:
            self.peer.warning = f"tasks on other machines may be out of date: {error}"

    def refresh_results(self) -> None:
        """Notice changes of results that were made outside peer, such as a merge by hand."""
        for hooks in list_hooks(ResultHooks):
            hooks.refresh(self.peer.local)

    def _is_check_due(self) -> bool:
        """Return whether to tick without new input, because a silent coordinator sends none."""
        elapsed_ms = self.peer.local.clock.wall_ms() - self.peer.home.state.get(
            state_keys.LAST_WALL_MS
        )
        return abs(elapsed_ms) > _SILENCE_CHECK_INTERVAL_MS and any(
            task.state not in SETTLED_STATES or task.pending_action not in (None, "merged")
            for task in self.peer.home[TaskStore].list_own_replicas()
        )

    def _describe_obstacle(self, tasks: Sequence[Task]) -> str:
        """Explain why the first troubled task of several is not known to progress, or return ""."""
        from peer.extensions.tasks.views.progress import list_progress_items

        item = next(list_progress_items(self.peer.local, tasks), None)
        return f"{item.text}; {item.remedy}" if item else ""

    def _announce_stall(self, task: Task) -> None:
        """Call `on_stall` once for each new cause that stalls an awaited task."""
        from peer.extensions.tasks.progress.assess import assess_progress

        progress = assess_progress(self.peer.local, task)
        cause = (progress.code, progress.machine) if progress.state == "stalled" else None
        if cause and cause != self._announced_stall and self._on_stall:
            self._on_stall(f"task {task.id[:8]} is stalled: {progress.reason}; still waiting")
        self._announced_stall = cause

    def _complete_tick(self) -> None:
        """Tick after any running tick, which is likely on a machine that has just woken.

        Raises:
            SomaError: The other tick takes too long, or this one could not process its input.
        """
        clock = self.peer.local.clock
        deadline_ms = clock.monotonic_ms() + _RUNNING_TICK_WAIT_MS
        caller, self.peer.caller = (
            self.peer.caller,
            Caller(),
        )  # Items that a tick sends are no session's.
        try:
            while (state := self.peer.tick().state) == "busy":
                if clock.monotonic_ms() >= deadline_ms:
                    raise TimedOutError("a tick is still running; try again in a moment")
                sleep_ms(_POLL_INTERVAL_MS)
        finally:
            self.peer.caller = caller
        if state == "paused":
            raise SomaError("this peer is paused; see `peer status`")

    def tasks(
        self, *, everything: bool = False, label: str = "", limit: int = 20
    ) -> list[TaskSummary]:
        """Return the unfinished, failed and unmerged tasks, newest first.

        A failed task is listed until `cancel_task` dismisses it.

        Args:
            everything: Also return the other done and cancelled tasks.
            label: Return only tasks with this label.
            limit: The maximum number of tasks.
        """
        from peer.extensions.tasks.views.tasks import list_tasks

        return [
            self._as_task(task) for task in list_tasks(self.peer.local, everything, label, limit)
        ]

    def task(self, id: str) -> TaskSummary:
        """Return the task whose id starts with `id`, with all its details.

        Raises:
            NotFoundError: No task matches.
            UsageError: Several tasks match.
        """
        from peer.extensions.tasks.views.task_details import get_task_details

        row = self.peer.home[TaskStore].get(id)
        if self.peer.home[TransferStore].has_pending():
            from peer.extensions.tasks.transfer.artifacts import unpack_pending

            # This completes the task's folder. Its record can be shown in any case.
            with suppress(OSError, SomaError):
                row = unpack_pending(self.peer.local, row)
        if row.code.landed and row.code.queue in self.peer.home[MergeQueueStore].list_changed():
            self.refresh_results()  # The worker has not yet published the branch that is shown.
        details = get_task_details(self.peer.local, row)
        if row.method == PLAN and row.is_own and row.result is not None:
            from peer.extensions.tasks.views.drafts import get_draft_details

            details |= get_draft_details(self.peer.local, row)
        return self._as_task(row, **details)

    def review_task(self, id: str) -> TaskSummary:
        """Return a task as `task` does, after comparing any code with the user's branch.

        `details["conflicts"]` lists the files in which they conflict. This may run git.
        """
        self.refresh_results()
        task = self.task(id)
        is_open = task.is_unmerged or (task.state == "review" and task.method != PLAN)
        for hooks in list_hooks(ResultHooks) if task.is_own and is_open else ():
            details = hooks.get_review_details(
                self.peer.local, self.peer.home[TaskStore].get(task.id)
            )
            task = replace(task, details=task.details | details)
        return task

    def tell_task(self, id: str, text: str) -> TaskSummary:
        """Send a note to the agent that is running a task or will run it, and return the task.

        Args:
            id: The task's id or a prefix of it.
            text: The note.

        Raises:
            NotFoundError: The task is unknown.
            UsageError: The task has finished.
            HumanNeededError: The caller is an agent that may not instruct this task.
        """
        return self._finish_change(self._submit_command(id, "tell", text))

    def cancel_task(self, id: str, reason: str = "") -> TaskSummary:
        """Cancel an unfinished task or dismiss a failed one, and return the updated task.

        Args:
            id: The task's id or a prefix of it.
            reason: An explanation to store with the task.

        Raises:
            NotFoundError: The task is unknown.
            UsageError: The task can no longer be cancelled.
        """
        if self.peer.home[TaskStore].get(id).code.landed:
            self.refresh_results()
        task = self._submit_command(id, "cancel", reason)
        return self._finish_change(self._mark_seen(task))

    def attach_task(self, id: str) -> TaskSummary:
        """Join the tmux session of a task with the option `terminal`, until the user leaves.

        Args:
            id: The task's id or a prefix of it.

        Returns:
            The task, which its worker may still be saving or resuming.

        Raises:
            NotFoundError: The task is unknown.
            UsageError: The task has no tmux session, or this process has no terminal.
            HumanNeededError: The caller is an agent.
        """
        from peer.extensions.tasks.submission.attach import attach_task

        task = self.peer.home[TaskStore].get(id)
        attach_task(self.peer.local, task)
        return self._finish_change(self.peer.home[TaskStore].get_by_row_id(task.row_id))

    def move_tasks(self, source: str, destination: str) -> list[TaskSummary]:
        """Give all your unmerged tasks on one coordinator to another, and return them.

        The new coordinator adopts the running and finished attempts.

        Args:
            source: The name of the peer that coordinates the tasks now.
            destination: The name of the new coordinator, which may be this peer.

        Raises:
            NotFoundError: The destination is unknown, or the source has none of your tasks.
            UsageError: The destination cannot take the tasks.
            HumanNeededError: The caller is an agent.
        """
        from peer.extensions.tasks.replication import takeover

        if not get_agent_name(self.peer.caller):
            with suppress(ShareError):
                self.peer.tick()  # The shared folder may hold later records of the old coordinator.
        return self.start_worker_for(takeover.move_tasks(self.peer.local, source, destination))

    def retry_task(
        self, id: str, *, baseline: bool = True, budget: float | None = None
    ) -> TaskSummary:
        """Restart a task that failed, was cancelled or was stopped by its baseline; return it.

        Args:
            id: The task's id or a prefix of it.
            baseline: If False, it starts even though setup or check fail on the user's commit.
            budget: Its new budget in dollars, including the cost so far. Zero is no limit. An
                active task only gets this budget, and is not restarted.

        Raises:
            NotFoundError: The task is unknown.
            HumanNeededError: An agent wants to change the budget.
            UsageError: The task belongs to another peer, is in another state or has a failed
                dependency.
        """
        from peer.extensions.tasks.submission.commands import validate_new_budget

        data: dict[str, int] = {} if baseline else {"baseline": False}
        if budget is not None:
            data["budget"] = validate_new_budget(self.peer.local, budget)
        return self._finish_change(self._submit_command(id, "retry", data=data))

    def repair_baseline(self, id: str) -> TaskSummary:
        """Submit a task that repairs a failing check before the waiting tasks start; return it.

        Args:
            id: The id of a task that its baseline has stopped, or a prefix of it.

        Raises:
            UsageError: The task does not wait for a check that has run and failed.
            HumanNeededError: The caller is an agent.
        """
        from peer.extensions.tasks.submission.repair import submit_repair

        return self._finish_change(
            submit_repair(self.peer.local, self.peer.home[TaskStore].get(id))
        )

    def accept_task(self, id: str) -> TaskSummary:
        """Accept one task's result as `accept_results` does, and return the updated task."""
        self.accept_results([id])
        return self.task(id)

    def accept_results(
        self, ids: Sequence[str], paths: Sequence[str] = (), *, shown: Sequence[str] | None = None
    ) -> list[Finding]:
        """Accept results that await review or have weak evidence, and files that are held back.

        Args:
            ids: The ids of tasks, or prefixes.
            paths: The `path` of each finding to accept; see `task_diff`.
            shown: The `digest` of each finding that the user has seen. By default, the latest
                `task_diff` applies.

        Returns:
            All findings of the tasks, including those that are still not accepted.

        Raises:
            NotFoundError: A task is unknown.
            UsageError: A task has no result or needs `accept_plan`, or a path has no finding.
            HumanNeededError: The caller is an agent, or a result has changed since it was shown.
        """
        from peer.extensions.tasks.submission.accept import accept_results

        require_user(self.peer.caller, "accept a result")
        tasks = list(dict.fromkeys(map(self.peer.home[TaskStore].get, ids)))
        findings = accept_results(self.peer.local, tasks, paths, shown)
        self._publish_results(tasks if paths else ())
        if not all(task.is_finished for task in tasks):
            self.start_worker_for(())
        return findings

    def accept_plan(
        self,
        id: str,
        shown_hash: str | None = None,
        on_warning: Callable[[str], object] = lambda warning: None,
    ) -> tuple[list[TaskSummary], bool]:
        """Submit the plan that a task with the method `plan` has drafted.

        Args:
            id: The task's id or a prefix of it.
            shown_hash: The task's `details["draft"]["hash"]` when the user read it. By default,
                the text must be the one that `peer task show` last printed.
            on_warning: Called with each warning that `peer do` would print.

        Returns:
            The planned tasks, and False if they had been submitted before.

        Raises:
            UsageError: The task has no open draft, or the draft is invalid.
            HumanNeededError: The caller is an agent, or the user has not seen the current text.
        """
        from peer.extensions.tasks.submission.drafts import accept_draft

        self.refresh_results()
        submitted = accept_draft(self.peer.local, id, shown_hash)
        tasks = self.start_worker_for(submitted.tasks)
        for warning in submitted.warnings:
            on_warning(warning)
        return tasks, submitted.is_new

    def reject_task(self, id: str, reason: str) -> TaskSummary:
        """Reject a result that awaits review or is not merged yet, so that its agent continues.

        Args:
            id: The task's id or a prefix of it.
            reason: The feedback that the agent receives.

        Returns:
            The updated task.

        Raises:
            NotFoundError: The task is unknown.
            UsageError: The task has no such result.
        """
        require_user(self.peer.caller, "reject a result")
        if self.peer.home[TaskStore].get(id).method == PLAN:
            from peer.extensions.tasks.submission.drafts import reject_draft

            return self._finish_change(reject_draft(self.peer.local, id, reason))
        if self.peer.home[TaskStore].get(id).code.landed:
            self.refresh_results()  # The user may have merged the task by hand.
        task = self.peer.home[TaskStore].get(id)
        for hooks in list_hooks(TaskHooks):
            if returned := hooks.reject_result(self.peer.local, task, reason):
                return self._finish_change(returned)
        return self._finish_change(self._submit_command(id, "reject", reason))

    def answer_task(self, id: str, text: str) -> TaskSummary:
        """Answer the question of a task in the state `needs_input`, so that its agent continues.

        Args:
            id: The task's id or a prefix of it.
            text: The answer.

        Returns:
            The updated task.

        Raises:
            NotFoundError: The task is unknown.
            UsageError: The task is not waiting for an answer.
            HumanNeededError: The caller is an agent that may not instruct this task.
        """
        return self._finish_change(self._submit_command(id, "answer", text))

    def _submit_command(
        self, id: str, action: str, text: str = "", data: Row | None = None
    ) -> Task:
        from peer.extensions.tasks.submission.commands import submit_command

        return submit_command(
            self.peer.local, self.peer.home[TaskStore].get(id), action, text, data
        )

    def _finish_change(self, task: Task) -> TaskSummary:
        """Start a worker for any runnable tasks, and return the API model of the changed task."""
        return self.start_worker_for([task])[0]

    def start_worker_for(self, tasks: Sequence[Task]) -> list[TaskSummary]:
        """Start a worker if any task can run, and return the summaries of some changed rows."""
        from peer.extensions.tasks.dispatch.launcher import start_worker

        start_worker(self.peer.local)
        return [self._as_task(task) for task in tasks]

    def _as_task(self, task: Task, **details: object) -> TaskSummary:
        from peer.extensions.tasks.views.tasks import summarize_task

        return summarize_task(self.peer.local, task, details)


def _is_finished_or_blocked(task: Task) -> bool:
    """Return whether a task has finished or is waiting for a review, answer or approval."""
    if task.pending_action in ("answer", "accept", "reject", "retry"):
        return False  # The state is about to change.
    if task.state == "waiting" and task.is_awaiting_access:
        return True
    return task.state in SETTLED_STATES or (
        task.state == "waiting" and bool(task.awaiting_approval)
    )
