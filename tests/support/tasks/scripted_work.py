"""A task that runs with the engines of `tests.support.agents.scripted_engines`."""

from __future__ import annotations

from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.home.local_peer import LocalPeer
from tests.support.agents.scripted_engines import Status
from tests.support.homes import tasks as homes
from tests.support.tasks.submit import add_task


class TaskWork:
    """The latest task of a peer."""

    def __init__(self, host: LocalPeer) -> None:
        self.host = host

    def start(self, budget: int = 5_000_000) -> Status:
        """Add a task, and run it."""
        self.task = add_task(self.host, "How many?", options=TaskOptions(budget=budget))
        return self.repeat()

    def repeat(self) -> Status:
        """Run the tasks that can start."""
        run_slot(self.host, 0, make_task_runner(0))
        task = homes.get_task(self.host, self.task.id)
        state = "failed" if task.failed_attempts else task.state
        return Status(state, task.reason, homes.sum_usage(self.host, task), task.not_before_ms)
