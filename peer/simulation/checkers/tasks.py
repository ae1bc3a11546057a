"""A task that others may do is done once, by one at a time as long as that one is heard."""

from __future__ import annotations

from collections import Counter

import orjson

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.parsing import is_heartbeat_path, strip_cluster
from peer.simulation.workers import ScriptedAgent, format_result
from peer.simulation.world import World
from peer.storage import Home

TaskRow = tuple[str, int, str, str]  # state, attempt, worker, result
_TASK_MESSAGES_SQL = (
    "SELECT data FROM item WHERE author = ? AND kind IN ('task', 'step') AND state = 'processed'"
    " ORDER BY n"
)
LEASE_FRESH_MS = 30 * 60_000  # who was heard so lately keeps its task


class TaskChecker(Checker):
    """Who is heard keeps its task, no task is lost, and one result of each counts, once.

    Heard is whose genuine heartbeat, which the keeper could see before it took the task away, names
    the attempt and is at most half an hour old. A result counts of the attempt that the keeper knew
    as the last one. Who could place no heartbeat for a lease is at no task of others. When all is
    quiet every task is over, and nobody is at one, but for those of or for somebody who is gone.
    What was stopped stays so, and whoever was told ends its agent. No keeper counts more tokens
    than agents used up. For how long two were at one task is counted.
    """

    has_quadratic_state = True

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._snapshots: dict[Instance, tuple[Home, dict[str, TaskRow]]] = {}
        self._duplicated_tasks: set[str] = set()
        self._last_heartbeat_ms: dict[Instance, int] = {}  # when it placed its last one
        self._agents: dict[str, set[ScriptedAgent]] = {}  # who was ever at a task

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        if is_heartbeat_path(path):
            self._last_heartbeat_ms[instance] = self.world.now_ms

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        for agent in instance.agents if operation == "work" else ():
            since = max(agent.started_ms, self._last_heartbeat_ms.get(instance, 0))
            if self.world.now_ms - since > (agent.attempt.task.options.lease or self.world.now_ms):
                self.fail(instance.name, f"is at {agent.lease_id[:8]}, and nobody can hear of it")
            self._agents.setdefault(agent.lease_id.partition(":")[0], set()).add(agent)
            if not instance.failure and self._was_cancelled(instance, agent):
                self.fail(instance.name, f"is at {agent.lease_id[:8]}, and was told to stop")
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
        for task, row in sorted(before.items()):
            if task not in rows:
                self.fail(instance.name, f"lost task {task[:8]}")
            if rows[task] != row:
                self._check_transition(instance, task, row, rows[task])

    def _was_cancelled(self, instance: Instance, agent: ScriptedAgent) -> bool:
        """Whether the last word that a peer took from the keeper of a task was to stop it."""
        task = agent.lease_id.partition(":")[0]
        last = None
        for (data,) in instance.home.db.read(_TASK_MESSAGES_SQL, agent.attempt.task.options.keeper):
            body = orjson.loads(data)["body"]
            last = body if body["task"] == task else last
        said = last and (last.get("step"), f"{task}:{last.get('attempt')}")
        return said == ("cancelled", agent.lease_id)

    def _check_transition(
        self, instance: Instance, task_id: str, before: TaskRow, after: TaskRow
    ) -> None:
        (state, attempt, worker, _) = before
        by = before[2] or instance.identity.address
        if state in ("done", "cancelled"):
            self.fail(instance.name, f"task {task_id[:8]} was {state}, and is {after}")
        if after[0] == "done":
            if after[3] != format_result(f"{task_id}:{attempt}", by):
                self.fail(
                    instance.name, f"task {task_id[:8]} is done by {after[3]}, and was {before}"
                )
            counted = instance.home.tasks.sum_task_usage(instance.home.tasks.get(task_id))[0]
            used = sum(one.tokens for one in self._agents.get(task_id, ()))
            if counted > used:
                self.fail(instance.name, f"counts {counted} tokens for {task_id[:8]}, of {used}")
        elif state == "running" != after[0] and worker:
            self._check_lease_expiry(instance, f"{task_id}:{attempt}", strip_cluster(worker))

    def _check_lease_expiry(self, instance: Instance, lease_id: str, worker: str) -> None:
        task = lease_id.partition(":")[0]
        beat = instance.genuine_heartbeats.get(worker)
        silent = "SELECT 1 FROM task WHERE id = ? AND why LIKE '%not heard%'"
        if beat is None or instance.home.db.read_one(silent, task) is None:
            return
        if instance.view.interceptors.was_hidden(f"peers/{worker}/heartbeat.json"):
            return
        other = self.world.instances[worker]
        work = orjson.loads(beat.data)["signed"].get("work")
        age = self.world.now_ms - beat.at_ms
        is_known = other.honest and beat.epoch not in other.cloned_epochs
        if is_known and work and lease_id in work["holds"] and age <= LEASE_FRESH_MS:
            self.fail(
                instance.name,
                f"takes {lease_id[:8]} from {worker}, whose heartbeat of {age // 60_000} min ago"
                " names it",
            )

    def on_round_end(self) -> None:
        everybody = [*self.world.instances.values(), *self.world.clones.values()]
        at = Counter(agent.lease_id.partition(":")[0] for one in everybody for agent in one.agents)
        if at:
            shared = {task for task, count in at.items() if count > 1}
            self._duplicated_tasks |= shared
            self.world.totals["agents_rounds"] += at.total()
            self.world.totals["agents_rounds_double"] += at.total() - len(at)
            self.world.totals["tasks_double"] = len(self._duplicated_tasks)

    def on_run_end(self) -> None:
        if not self.world.quiet:  # a shortened run has no quiet phase
            return
        there = {one.name for one in self.world.list_honest_members() if one.powered_on}
        for name in sorted(there):
            one = self.world.instances[name]
            rows = one.home.db.read(
                "SELECT id, state, attempt, worker, why, coalesce(json_extract(options, '$.on'),"
                " json_extract(options, '$.keeper')) FROM task"
                " WHERE state NOT IN ('done', 'failed', 'cancelled')"
                # What a keeper only showed, a restored one has forgotten.
                " AND (state <> 'open' OR json_extract(options, '$.keeper') IS NOT worker)"
            )
            for id_, state, attempt, worker, why, on in rows:
                if on is None or strip_cluster(on) in there:
                    self.fail(
                        name, f"task {id_[:8]} is {state}:{attempt} with {worker or on}: {why}"
                    )
            if any(
                strip_cluster(at.attempt.task.options.keeper or name) in there for at in one.agents
            ):
                self.fail(name, f"is still at {one.agents[0].lease_id[:8]}")
