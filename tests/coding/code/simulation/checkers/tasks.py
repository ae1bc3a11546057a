"""Checker for remote tasks: leases, results, cancellation and usage accounting."""

from __future__ import annotations

from collections import Counter

import orjson

from peer.coding.tasks.storage.store import TaskStore
from peer.home.storage import Home
from tests.coding.code.simulation.checkers.night import TaskRow, read_task_rows
from tests.coding.code.simulation.state import ScriptedAgent, TaskLedger, WorkerProcess
from tests.coding.code.simulation.workers import format_result
from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.parsing import is_heartbeat_path, strip_cluster
from tests.simulation.simulator.world import World

_RECORDS_SQL = (
    "SELECT data FROM item WHERE author = ? AND kind = 'task-state' AND state = 'processed'"
)
_UNREPORTED_SQL = (
    "SELECT 1 FROM task WHERE id = ? AND reason_code = 'result_sent' AND NOT EXISTS"
    " (SELECT 1 FROM item WHERE is_local = 1 AND kind = 'task-event'"
    " AND json_extract(CAST(data AS TEXT), '$.body.task') = task.id"
    " AND json_extract(CAST(data AS TEXT), '$.body.action') IN ('result', 'question'))"
)
MIN_LEASE_MS = 3 * 60_000


class TaskChecker(Checker):
    """Check that no task is lost, live leases are honoured and each result counts once.

    A lease is a peer's right to run a task that another peer (the coordinator) assigned to it. The
    assignee renews the lease with its heartbeats.

    - A lease must not expire if the task's coordinator could see a genuine heartbeat that lists the
      attempt and is no older than three of the intervals that it promises, or three minutes.
    - Only the result of the latest attempt known to the coordinator is accepted.
    - A worker that cannot write a heartbeat for a whole lease stops working on the task.
    - A worker that completes an attempt reports it to the coordinator.
    - A cancelled task stays cancelled, and a notified worker stops its agent.
    - The coordinator never charges more tokens than the agents used.
    - After the quiet phase, every task is finished and no agent is running, except for tasks whose
      coordinator or target is gone.

    The checker also counts the rounds in which two agents ran the same task.
    """

    name = "tasks"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._snapshots: dict[Instance, tuple[Home, dict[str, TaskRow]]] = {}
        self._last_heartbeat_ms: dict[Instance, int] = {}
        self._agents: dict[str, set[ScriptedAgent]] = {}  # Every agent that ever ran each task.

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """Record when a peer writes a heartbeat, which renews its right to run its tasks."""
        if is_heartbeat_path(path):
            self._last_heartbeat_ms[instance] = self.world.now_ms

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Check that the peer runs no cancelled or expired task and made only valid changes."""
        for agent in instance[WorkerProcess].agents if operation == "work" else ():
            renewed_ms = max(agent.started_ms, self._last_heartbeat_ms.get(instance, 0))
            if self.world.now_ms - renewed_ms > (agent.attempt.task.lease_ms or self.world.now_ms):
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
        rows = read_task_rows(instance)
        home, before = self._snapshots.get(instance, (None, {}))
        self._snapshots[instance] = instance.home, rows
        if home is not instance.home:
            return
        for task_id, row in sorted(before.items()):
            if task_id not in rows:
                self.fail(instance.name, f"data loss: task {task_id[:8]} disappeared from its home")
            is_taken_over = not row.submitter and row.coordinator not in (
                "",
                rows[task_id].coordinator,
            )
            if is_taken_over and operation == "tick":
                self.world.totals["tasks_taken_over"] += 1
            if rows[task_id] != row:
                self._check_transition(instance, row, rows[task_id])
                if operation == "work" and row.coordinator and row.state == "running":
                    self._check_reported(instance, task_id)

    def _check_reported(self, instance: Instance, task_id: str) -> None:
        """Fail if a worker has completed an attempt without queuing its result."""
        if instance.home.db.read_one(_UNREPORTED_SQL, task_id) is not None:
            self.fail(instance.name, f"failed to report the result of task {task_id[:8]}")

    def _was_cancelled(self, instance: Instance, agent: ScriptedAgent) -> bool:
        """Return whether the peer has processed a record that cancels this attempt."""
        task = agent.attempt.task
        records = (
            orjson.loads(data)["body"]["task"]
            for (data,) in instance.home.db.read(_RECORDS_SQL, task.coordinator)
        )
        return any(
            record["state"] == "cancelled"
            and f"{record['id']}:{record['term']}:{record.get('attempt', 0)}" == agent.lease_id
            for record in records
        )

    def _check_transition(self, instance: Instance, before: TaskRow, after: TaskRow) -> None:
        if before.coordinator or after.coordinator or before.term != after.term:
            return
        short_id = before.id[:8]
        lease_id = f"{before.id}:{before.term}:{before.attempt}"
        # Only the user of a night returns and retries tasks.
        is_final = before.state in ("done", "cancelled") and not self.world.user_name
        if is_final and (before.state, before.result) != (after.state, after.result):
            self.fail(
                instance.name,
                f"task {short_id} wrongly changed to {after.state} after it was {before.state}",
            )
        if after.result is not None and after.result != before.result:
            worker = instance.home[TaskStore].get(before.id).result_metadata.by
            expected = format_result(lease_id, before.assignee or instance.identity.address)
            if after.result != expected and not self._is_late_result(instance, after, worker):
                self.fail(
                    instance.name,
                    f"task {short_id} finished with the wrong result {after.result!r}, which does "
                    f"not belong to its attempt {before.attempt} on {before.assignee}",
                )
            counted = instance.home[TaskStore].sum_task_usage(
                instance.home[TaskStore].get(before.id)
            )[0]
            used = sum(agent.tokens for agent in self._agents.get(before.id, ()))
            if counted > used:
                self.fail(
                    instance.name,
                    f"overcharged a budget: charged {counted} tokens for task {short_id}, but "
                    f"agents used only {used}",
                )
        elif before.state == "running" and before.assignee:
            self._check_lease_expiry(instance, lease_id, strip_cluster(before.assignee))

    def _is_late_result(self, instance: Instance, row: TaskRow, worker: str | None) -> bool:
        """Return whether a task has its worker's result of an earlier term or an expired lease."""
        lease_id = (row.result or "").partition(" ")[0]
        task_id, term, attempt = lease_id.split(":")
        if (task_id, row.result) != (
            row.id,
            format_result(lease_id, worker or instance.identity.address),
        ):
            return False
        store = instance.home[TaskStore]
        attempts = store.list_attempts(store.get(row.id))
        is_expired = (int(attempt), worker, "lease_expired") in attempts
        return (int(term) < row.term or is_expired) and attempts[-1].worker == (worker or "")

    def _check_lease_expiry(self, instance: Instance, lease_id: str, worker: str) -> None:
        """Fail if a lease expired although a recent, visible heartbeat renewed it."""
        task_id, _, attempt = lease_id.split(":")
        heartbeat = instance.genuine_heartbeats.get(worker)
        expired_query = (
            "SELECT 1 FROM task_attempt AS run JOIN task ON task.row_id = task_row_id"
            " WHERE task.id = ? AND run.attempt = ? AND outcome = 'lease_expired'"
        )
        expired = instance.home.db.read_one(expired_query, task_id, int(attempt))
        if heartbeat is None or expired is None:
            return
        if instance.view.interceptors.was_hidden(f"peers/{worker}/heartbeat.json"):
            return
        other = self.world.instances[worker]
        if not other.is_member:  # A removal ends the worker's leases at once.
            return
        signed = self.world.escrow.open_heartbeat(worker, heartbeat.data)
        capacity = signed.get("work")
        lease_ms = max(MIN_LEASE_MS, 3 * signed["next_tick_ms"])
        age_ms = self.world.now_ms - heartbeat.at_ms
        is_reliable = other.honest and heartbeat.epoch not in other.cloned_epochs
        if is_reliable and capacity and lease_id in capacity["leases"] and age_ms <= lease_ms:
            self.fail(
                instance.name,
                f"wrongly expired the lease of {worker} on task {lease_id[:8]} although a "
                f"heartbeat from {age_ms // 60_000} min ago renewed it",
            )

    def on_round_end(self) -> None:
        """Count the tasks that more than one agent is running at the same time."""
        instances = [*self.world.instances.values(), *self.world.clones.values()]
        for instance in instances:
            if not instance.powered_on:  # The time asleep does not count against a lease.
                self._last_heartbeat_ms[instance] = self.world.now_ms + self.world.every_ms
        agent_counts = Counter(
            agent.lease_id.partition(":")[0]
            for instance in instances
            for agent in instance[WorkerProcess].agents
        )
        if agent_counts:
            self.world.totals["agents_rounds"] += agent_counts.total()
            self.world.totals["agents_rounds_double"] += agent_counts.total() - len(agent_counts)

    def _list_forgotten_tasks(self) -> set[str]:
        """Return the tasks that a restored user has lost, whose questions stay unanswered."""
        user = self.world.instances.get(self.world.user_name)
        return (
            self.world[TaskLedger].predecessors.keys()
            - (read_task_rows(user) if user else {}).keys()
        )

    def on_run_end(self) -> None:
        """Check that all tasks between live peers have finished and their agents have ended."""
        if not self.world.quiet:  # A minimised run may have no quiet phase.
            return
        live_names = {member.name for member in self.world.list_live_members()}
        for name in sorted(live_names):
            member = self.world.instances[name]
            rows = member.home.db.read(
                "SELECT id, state, attempt, assignee, reason,"
                " coalesce(nullif(coordinator, ''), json_extract(options, '$.on')) FROM task"
                " WHERE state NOT IN ('done', 'failed', 'cancelled')"
                # A restored peer forgets tasks, whose records then stay with their past workers.
                " AND (submitter = '' OR (state NOT IN ('needs_input', 'review')"
                " AND (coordinator = '' OR assignee IS NULL)))"
            )
            for task_id, state, attempt, worker, reason, counterpart in rows:
                is_forgotten = task_id in self._list_forgotten_tasks()
                if not is_forgotten and strip_cluster(counterpart or name) in live_names:
                    self.fail(
                        name,
                        f"task {task_id[:8]} never finished and is still {state} (attempt "
                        f"{attempt}, peer {worker or counterpart}): {reason}",
                    )
            if any(
                strip_cluster(agent.attempt.task.coordinator or name) in live_names
                for agent in member[WorkerProcess].agents
            ):
                task_id = member[WorkerProcess].agents[0].lease_id[:8]
                self.fail(name, f"still runs task {task_id}, which should have ended by now")
