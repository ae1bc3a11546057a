"""Checker for remote tasks: leases, results, cancellation and usage accounting."""

from __future__ import annotations

from collections import Counter

import orjson

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.parsing import is_heartbeat_path, strip_cluster
from peer.simulation.workers import ScriptedAgent, format_result
from peer.simulation.world import World
from peer.storage import Home
from peer.storage.statistics import LEASE_EXPIRED

TaskRow = tuple[str, int, str, str]  # state, attempt, worker, result
_TASK_MESSAGES_SQL = (
    "SELECT data FROM item WHERE author = ? AND kind IN ('task', 'step') AND state = 'processed'"
    " ORDER BY n"
)
LEASE_FRESH_MS = 30 * 60_000  # A lease renewed this recently must not expire.


class TaskChecker(Checker):
    """Check that no task is lost, live leases are honoured and each result counts once.

    A lease is a peer's right to run a task that another peer (the coordinator) assigned to it. The
    assignee renews the lease with its heartbeats.

    - A lease must not expire if the task's coordinator could see a genuine heartbeat that lists the
      attempt and is at most 30 minutes old.
    - Only the result of the latest attempt known to the coordinator is accepted.
    - An assignee that cannot write a heartbeat for a whole lease stops working on the task.
    - A cancelled task stays cancelled, and a notified assignee stops its agent.
    - The coordinator never charges more tokens than the agents used.
    - After the quiet phase, every task is finished and no agent is running, except for tasks whose
      coordinator or target is gone.

    The checker also counts the rounds in which two agents ran the same task.
    """

    name = "tasks"
    has_quadratic_state = True

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._snapshots: dict[Instance, tuple[Home, dict[str, TaskRow]]] = {}
        self._duplicated_tasks: set[str] = set()
        self._last_heartbeat_ms: dict[Instance, int] = {}
        self._agents: dict[str, set[ScriptedAgent]] = {}  # Every agent that ever ran each task.

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """Record when a peer writes a heartbeat, which renews its right to run its tasks."""
        if is_heartbeat_path(path):
            self._last_heartbeat_ms[instance] = self.world.now_ms

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Check that the peer runs no cancelled or expired task and made only valid changes."""
        for agent in instance.agents if operation == "work" else ():
            renewed_ms = max(agent.started_ms, self._last_heartbeat_ms.get(instance, 0))
            if self.world.now_ms - renewed_ms > (
                agent.attempt.task.options.lease or self.world.now_ms
            ):
                self.fail(
                    instance.name,
                    f"wrongly keeps running task {agent.lease_id[:8]} although it cannot renew "
                    "the lease",
                )
            self._agents.setdefault(agent.lease_id.partition(":")[0], set()).add(agent)
            if not instance.failure and self._was_cancelled(instance, agent):
                self.fail(
                    instance.name,
                    f"wrongly keeps running task {agent.lease_id[:8]} although it was cancelled",
                )
        if not instance.honest or not instance.has_changed(self.name, "task"):
            return
        rows: dict[str, TaskRow] = {
            row[0]: row[1:]
            for row in instance.home.db.read(
                "SELECT id, state, attempt, worker, result FROM task"
                " WHERE json_extract(options, '$.keeper') IS NULL"
            )
        }
        home, before = self._snapshots.get(instance, (None, {}))
        self._snapshots[instance] = instance.home, rows
        if home is not instance.home:
            return
        for task_id, row in sorted(before.items()):
            if task_id not in rows:
                self.fail(instance.name, f"data loss: task {task_id[:8]} disappeared from its home")
            if rows[task_id] != row:
                self._check_transition(instance, task_id, row, rows[task_id])

    def _was_cancelled(self, instance: Instance, agent: ScriptedAgent) -> bool:
        """Return whether the last processed message from the coordinator cancels this attempt."""
        task_id = agent.lease_id.partition(":")[0]
        last = None
        for (data,) in instance.home.db.read(
            _TASK_MESSAGES_SQL, agent.attempt.task.options.coordinator
        ):
            body = orjson.loads(data)["body"]
            last = body if body["task"] == task_id else last
        last_update = last and (last.get("step"), f"{task_id}:{last.get('attempt')}")
        return last_update == ("cancelled", agent.lease_id)

    def _check_transition(
        self, instance: Instance, task_id: str, before: TaskRow, after: TaskRow
    ) -> None:
        state, attempt, worker, _ = before
        assignee = before[2] or instance.identity.address
        if state in ("done", "cancelled"):
            self.fail(
                instance.name, f"task {task_id[:8]} wrongly changed to {after} after it was {state}"
            )
        if after[0] == "done":
            if after[3] != format_result(f"{task_id}:{attempt}", assignee):
                self.fail(
                    instance.name,
                    f"task {task_id[:8]} finished with the wrong result {after[3]!r}, which does "
                    f"not belong to its current attempt {before}",
                )
            counted = instance.home.tasks.sum_task_usage(instance.home.tasks.get(task_id))[0]
            used = sum(agent.tokens for agent in self._agents.get(task_id, ()))
            if counted > used:
                self.fail(
                    instance.name,
                    f"overcharged a budget: charged {counted} tokens for task {task_id[:8]}, but "
                    f"agents used only {used}",
                )
        elif state == "running" != after[0] and worker:
            self._check_lease_expiry(instance, f"{task_id}:{attempt}", strip_cluster(worker))

    def _check_lease_expiry(self, instance: Instance, lease_id: str, worker: str) -> None:
        """Fail if a lease expired although a recent, visible heartbeat renewed it."""
        task_id, _, attempt = lease_id.partition(":")
        heartbeat = instance.genuine_heartbeats.get(worker)
        expired_query = (
            "SELECT 1 FROM session JOIN task ON task.n = session.task"
            " WHERE task.id = ? AND session.attempt = ? AND session.state = ?"
        )
        expired = instance.home.db.read_one(expired_query, task_id, int(attempt), LEASE_EXPIRED)
        if heartbeat is None or expired is None:
            return
        if instance.view.interceptors.was_hidden(f"peers/{worker}/heartbeat.json"):
            return
        other = self.world.instances[worker]
        capacity = orjson.loads(heartbeat.data)["signed"].get("work")
        age_ms = self.world.now_ms - heartbeat.at_ms
        is_reliable = other.honest and heartbeat.epoch not in other.cloned_epochs
        if is_reliable and capacity and lease_id in capacity["holds"] and age_ms <= LEASE_FRESH_MS:
            self.fail(
                instance.name,
                f"wrongly expired the lease of {worker} on task {lease_id[:8]} although a "
                f"heartbeat from {age_ms // 60_000} min ago renewed it",
            )

    def on_round_end(self) -> None:
        """Count the tasks that more than one agent is running at the same time."""
        instances = [*self.world.instances.values(), *self.world.clones.values()]
        agent_counts = Counter(
            agent.lease_id.partition(":")[0] for instance in instances for agent in instance.agents
        )
        if agent_counts:
            duplicated = {task for task, count in agent_counts.items() if count > 1}
            self._duplicated_tasks |= duplicated
            self.world.totals["agents_rounds"] += agent_counts.total()
            self.world.totals["agents_rounds_double"] += agent_counts.total() - len(agent_counts)
            self.world.totals["tasks_double"] = len(self._duplicated_tasks)

    def on_run_end(self) -> None:
        """Check that all tasks between live peers have finished and their agents have ended."""
        if not self.world.quiet:  # A minimised run may have no quiet phase.
            return
        live_names = {
            member.name for member in self.world.list_honest_members() if member.powered_on
        }
        for name in sorted(live_names):
            member = self.world.instances[name]
            rows = member.home.db.read(
                "SELECT id, state, attempt, worker, why, coalesce(json_extract(options, '$.on'),"
                " json_extract(options, '$.keeper')) FROM task"
                " WHERE state NOT IN ('done', 'failed', 'cancelled')"
                # A restored coordinator has forgotten tasks that it only advertised.
                " AND (state <> 'open' OR json_extract(options, '$.keeper') IS NOT worker)"
            )
            for task_id, state, attempt, worker, reason, counterpart in rows:
                if counterpart is None or strip_cluster(counterpart) in live_names:
                    self.fail(
                        name,
                        f"task {task_id[:8]} never finished and is still {state} (attempt "
                        f"{attempt}, peer {worker or counterpart}): {reason}",
                    )
            if any(
                strip_cluster(agent.attempt.task.options.coordinator or name) in live_names
                for agent in member.agents
            ):
                self.fail(
                    name,
                    f"still runs task {member.agents[0].lease_id[:8]}, which should have ended by "
                    "now",
                )
