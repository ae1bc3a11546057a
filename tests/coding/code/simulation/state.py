"""The simulator's record of tasks, and the state of each simulated worker process."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from peer.coding.code.queue.batching import BatchPlanner
from peer.coding.tasks.worker.attempt import Attempt

ENGINE = "scripted"  # It is installed on every machine and never executed.


@dataclass(slots=True, eq=False)
class ScriptedAgent:
    """A fake agent that is running one attempt at a task.

    Attributes:
        lease_id: "ID:TERM:ATTEMPT".
        finish_ms: The simulated time at which the agent will finish.
        run_id: The row id of its run in the home.
        tokens: The tokens consumed so far.
        micro_usd: The cost so far, in millionths of a dollar.
    """

    attempt: Attempt
    lease_id: str
    started_ms: int
    finish_ms: int
    run_id: int
    tokens: int = 0
    micro_usd: int = 0


@dataclass(slots=True)
class WorkerProcess:
    """The worker of one peer, as `instance[WorkerProcess]`.

    Attributes:
        agents: The scripted agents that it is running.
        merge_step: Records the result of the baseline or landing that it is running.
        batch_planners: Its planner for each merge queue.
    """

    agents: list[ScriptedAgent] = field(default_factory=list)
    merge_step: Callable[[], object] | None = None
    batch_planners: dict[str, BatchPlanner] = field(default_factory=dict)


@dataclass(slots=True)
class TaskLedger:
    """The requests of the user and the spending of the agents, as `world[TaskLedger]`.

    Attributes:
        predecessors: The dependencies that the user gave each repository task, by task ID.
        cancelled_tasks: The IDs of those that the user has tried to cancel.
        unwanted_tasks: The IDs of those whose cancellation succeeded, and was not undone.
        costs: The real spending by task ID, term and attempt, in millionths of a dollar.
        plan_budget: The budget that the user gives each plan, in the same unit, or 0 for none.
        task_budget: The same for each task.
    """

    predecessors: dict[str, tuple[str, ...]] = field(default_factory=dict)
    cancelled_tasks: set[str] = field(default_factory=set)
    unwanted_tasks: set[str] = field(default_factory=set)
    costs: Counter[tuple[str, int, int]] = field(default_factory=Counter)
    plan_budget: int = 0
    task_budget: int = 0

    @property
    def budget(self) -> int:
        """The amount of the one budget that is set, or 0."""
        return self.task_budget or self.plan_budget
