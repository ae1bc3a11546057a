"""`Peer.do` and its kin: work that programs and agents do in the background."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.api.runtime import RuntimeApi
from peer.core.clock import sleep_ms
from soma_protocol.errors import NotFoundError, ShareError, TimedOutError
from soma_protocol.tasks import FINISHED_STATES

if TYPE_CHECKING:
    from peer.storage import tasks as stored
    from peer.storage.task_options import TaskOptions
    from peer.tasks.results import FetchResult
    from peer.views.models import Task

_POLL_INTERVAL_MS = 250
_MAIL_CHECK_INTERVAL_MS = 2_000
_WORKER_CHECK_INTERVAL_MS = 10_000


class TasksApi(RuntimeApi):
    """What this peer has done for it."""

    def do(
        self,
        text: str,
        *,
        method: str = "",
        options: TaskOptions | None = None,
        key: str | None = None,
        priority: int = 2,
        after: Sequence[str] = (),
        attach: Sequence[str] = (),
        wait: float | None = None,
    ) -> Task:
        """Hand work to an agent in the background, or to a plain method.

        With `wait` it returns as `wait_for` does. Errors are those of `peer.tasks.queue.add_task`.
        """
        from peer.tasks import permissions, queue
        from peer.tasks.launcher import record_user_path

        peer = self.context
        by = permissions.get_calling_task(self.context)
        record_user_path(peer)
        task = queue.add_task(
            peer,
            text,
            method=method,
            options=options,
            key=key,
            priority=priority,
            after=after,
            files=attach,
            parent=by,
        )
        done = self._start_worker_for(task)
        return done if wait is None else self.wait_for(done, wait)

    def wait_for(self, task: Task, seconds: float, *, wait_if_deferred: bool = True) -> Task:
        """A task once it is over or waits for a person; TimedOutError after so many seconds.

        Where its worker dies meanwhile another one is started. While another peer has it, this one
        ticks when mail has come. Without `pauses` it also returns where the task is put off.
        """
        from peer.tasks.launcher import start_worker

        clock = self.context.clock
        began = cared = clock.monotonic_ms()
        news = None
        looked = began - _MAIL_CHECK_INTERVAL_MS
        while not _is_finished_or_blocked(row := self.home.tasks.get(task.id)):
            if row.state == "waiting" and not wait_if_deferred:
                break
            now = clock.monotonic_ms()
            if now - began >= seconds * 1000:
                short = task.id[:8]
                raise TimedOutError(f"{short} goes on; `peer task watch {short}` shows it")
            if now - cared >= _WORKER_CHECK_INTERVAL_MS:
                start_worker(self.context)
                cared = now
            if row.assignee and now - looked >= _MAIL_CHECK_INTERVAL_MS:
                news = self._tick_if_changed(news)
                looked = now
            sleep_ms(_POLL_INTERVAL_MS)
        return self._as_task(row)

    def _tick_if_changed(self, last_changes: object) -> object:
        """Tick where something has come since `before`, which is what this returned last."""
        from peer.mail.mailbox import poll_for_changes

        with suppress(ShareError):
            news = poll_for_changes(self.home, self.identity).changes
            if news != last_changes and self.tick().state != "busy":
                return news
        return last_changes

    def fetch(self, task: str, into: str | None = None, branch: str | None = None) -> FetchResult:
        """Bring what a task made: its branch to the repository `into`, its files to that folder.

        By default the branch stays in the repository where it was made, and files come here. Errors
        are those of `peer.tasks.results.fetch_result`.
        """
        from peer.tasks.results import fetch_result

        return fetch_result(self.context, task, into, branch)

    def tasks(self, *, everything: bool = False, label: str = "", limit: int = 20) -> list[Task]:
        """What is to be done, and what failed, the newest first; `everything`: also what is over.

        What failed is put away by `stop_task`.
        """
        from peer.tasks.queue import OPEN_STATES

        states = (*OPEN_STATES, "failed", *(("done", "cancelled") if everything else ()))
        return [self._as_task(one) for one in self.home.tasks.list_by_state(states, label, limit)]

    def task(self, id: str) -> Task:
        """One task with all that is known of it; of its id the beginning is enough.

        What is done for another peer is also found by the id that it has there.
        """
        from peer.views.tasks import get_task_details

        try:
            row = self.home.tasks.get(id)
        except NotFoundError:
            theirs = self.home.tasks.find_by_remote_id(id)
            if len(theirs) != 1:
                raise
            row = theirs[0]
        return self._as_task(row, **get_task_details(self.context, row))

    def tell_task(self, id: str, text: str) -> Task:
        """Say something to the agent that does a task, or will."""
        from peer.tasks import queue

        return self._start_worker_for(queue.add_note(self.context, id, text))

    def stop_task(self, id: str, reason: str = "") -> Task:
        """End a task; of one that failed: it was seen, and needs nobody any more."""
        from peer.tasks import queue

        return self._start_worker_for(queue.cancel_task(self.context, id, reason))

    def take_task(self, id: str = "") -> Task:
        """Do a task yourself, by default the most urgent; one of another peer is asked for."""
        from peer.tasks import claims

        return self._as_task(claims.claim_task(self.context, id))

    def finish_task(self, id: str, text: str) -> Task:
        """Hand in what came of a task that you took."""
        from peer.tasks import claims

        return self._start_worker_for(claims.submit_claimed_result(self.context, id, text))

    def fail_task(self, id: str, reason: str) -> Task:
        """Give up a task that you took; others try it again."""
        from peer.tasks import claims

        return self._start_worker_for(claims.abandon_claimed_task(self.context, id, reason))

    def retry_task(self, id: str) -> Task:
        """Begin a task again that failed or was stopped."""
        from peer.tasks import queue

        return self._start_worker_for(queue.retry_task(self.context, id))

    def accept_task(self, id: str) -> Task:
        """Take a result that waits for a person."""
        from peer.tasks import queue

        return self._start_worker_for(queue.accept_result(self.context, id))

    def return_task(self, id: str, reason: str) -> Task:
        """Give a result back that waits for a person: the same agent goes on, and is told why."""
        from peer.tasks import queue

        return self._start_worker_for(queue.return_result(self.context, id, reason))

    def _start_worker_for(self, task: stored.Task) -> Task:
        """A task after something was decided about it, with a worker for what can begin now."""
        from peer.tasks.launcher import start_worker

        start_worker(self.context)
        return self._as_task(task)

    def _as_task(self, task: stored.Task, **more: object) -> Task:
        from peer.views.models import Task
        from peer.views.tasks import summarize_task

        return Task.from_row(summarize_task(self.context, task) | {"more": more})


def _is_finished_or_blocked(task: stored.Task) -> bool:
    """Whether a task is over, or waits for a person."""
    return task.state in (*FINISHED_STATES, "review") or (
        task.state == "waiting" and bool(task.awaiting_approval)
    )
