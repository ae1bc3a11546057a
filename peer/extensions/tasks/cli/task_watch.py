"""Follow the list of tasks for `peer task list --watch`.

The tasks are read again only if the database has changed, and the shared folder is polled only if
another peer has one of the user's tasks.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

import click

from peer.extensions.tasks.formatting.live_tasks import LiveTask, format_live_table
from peer.extensions.tasks.formatting.tasks import describe_task_state
from peer.extensions.tasks.progress.freshness import find_record_lag
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.syncing import refresh_results, sync_tasks
from peer.extensions.tasks.task_paths import get_task_dir
from peer.extensions.tasks.transfer.attempt_logs import read_log_tail
from peer.extensions.tasks.views.models import TaskSummary
from peer.extensions.tasks.views.tasks import select_tasks, summarize_task
from peer.kernel.base.clock import sleep_ms
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import one_line
from peer.kernel.platform.screen import open_screen
from peer.kernel.platform.terminal import is_output_closed
from peer.trust.governance.squads import describe_squad
from soma_protocol.errors import NotFoundError, SomaError

_FRAME_MS = 250
_LOG_INTERVAL_MS = 1_000
_SYNC_INTERVAL_MS = 2_000
_RELOAD_INTERVAL_MS = 10_000  # A worker's death changes nothing in the database.
_MERGE_INTERVAL_MS = 60_000  # Noticing a merge by hand runs git.
# Each millisecond of a step delays its next run by this much, to spare a slow drive.
_WAIT_PER_STEP_MS = 10
_LOG_TAIL_BYTES = 4_096
_MAX_ACTIVITY_CHARS = 300


class TaskWatch:
    """The tasks that match some filters. A task that ends while it is watched stays in the list."""

    def __init__(self, peer: LocalPeer, *, everything: bool, label: str, limit: int) -> None:
        self.peer = peer
        self.warning: str | None = None
        self._select_tasks = partial(select_tasks, peer, everything, label, limit)
        self._limit = limit
        self._tasks: list[TaskSummary] = []
        self._peer_names: dict[str, str] = {}
        self._live_tasks: list[LiveTask] = []
        self._stamp: object = None
        self._due_ms: dict[str, int] = {}

    def poll(self) -> list[LiveTask]:
        """Return the current tasks, after doing whichever reading is due."""
        self._run_if_due(self._sync, _SYNC_INTERVAL_MS)
        self._run_if_due(self._refresh_merges, _MERGE_INTERVAL_MS)
        self._run_if_due(self._force_reload, _RELOAD_INTERVAL_MS)
        self._run_if_due(self._read_tasks, _LOG_INTERVAL_MS)
        return self._live_tasks

    def _run_if_due(self, step: Callable[[], None], interval_ms: int) -> None:
        clock = self.peer.clock
        started_ms = clock.monotonic_ms()
        if started_ms >= self._due_ms.get(step.__name__, started_ms):
            step()
            wait_ms = min(_WAIT_PER_STEP_MS * (clock.monotonic_ms() - started_ms), 10_000)
            self._due_ms[step.__name__] = started_ms + max(interval_ms, wait_ms)

    def _sync(self) -> None:
        self.warning = sync_tasks(self.peer) or find_record_lag(self.peer)

    def _refresh_merges(self) -> None:
        with suppress(SomaError):  # The tasks are shown even if a repository is gone.
            refresh_results(self.peer)

    def _force_reload(self) -> None:
        self._stamp = None

    def _read_tasks(self) -> None:
        stamp = self.peer.home.db.get_change_stamp("task", "agent_run", "neighbour")
        if stamp != self._stamp:
            self._stamp = stamp
            tasks = {task.id: summarize_task(self.peer, task) for task in self._select_tasks()}
            for task in self._tasks:
                if task.id not in tasks:
                    with suppress(NotFoundError):
                        stored = self.peer.home[TaskStore].get(task.id)
                        tasks[task.id] = summarize_task(self.peer, stored)
            self._tasks = [*tasks.values()][: self._limit]
            self._peer_names = {task.id: self._name_peer(task) for task in self._tasks}
        self._live_tasks = [
            LiveTask(
                task,
                self._peer_names[task.id],
                one_line(self._find_activity(task), _MAX_ACTIVITY_CHARS),
            )
            for task in self._tasks
        ]

    def _name_peer(self, task: TaskSummary) -> str:
        """Return the peer that runs or ran a task, or the peer or squad for which it is queued."""
        if task.worker and task.state not in ("submitted", "waiting", "open"):
            return task.worker
        options = self.peer.home[TaskStore].get(task.id).options
        if options.on:
            return self.peer.short_name(options.on)
        return describe_squad(self.peer, options.squad) if options.squad else self.peer.name

    def _find_activity(self, task: TaskSummary) -> str:
        if task.progress.is_troubled:
            return describe_task_state(task)
        if task.state == "running" and not task.pending_action:
            # A list may stay open all night, so it requests no live output from other peers.
            is_local = task.worker == self.peer.name
            if is_local and task.lifecycle not in ("stuck", "dead"):
                tail = read_log_tail(get_task_dir(self.peer, task.id), _LOG_TAIL_BYTES).strip()
                return tail.splitlines()[-1] if tail else ""
        if task.question is not None:
            return f"asks: {task.question}"
        if task.state == "done" and task.evidence is None:
            return task.result or ""
        return describe_task_state(task)


def draw_table(watch: TaskWatch) -> None:
    """Redraw the table in place until Ctrl-C is pressed or the terminal is closed."""
    has_colour = click.get_current_context().color is not False
    clock = watch.peer.clock
    drawn = None
    lines: list[str] = []
    with suppress(KeyboardInterrupt), open_screen() as screen:
        while not is_output_closed():
            tasks = watch.poll()
            inputs = (tasks, screen.get_size(), clock.wall_ms() // 1000 * 1000)
            if inputs != drawn:
                drawn = inputs
                lines = format_live_table(*inputs, watch.warning or "")
                lines = lines if has_colour else [click.unstyle(line) for line in lines]
            screen.draw(lines)
            sleep_ms(_FRAME_MS)
