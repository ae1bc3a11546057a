"""A task that others may do is done once, by one at a time as long as that one is heard."""

from __future__ import annotations

from collections import Counter

import orjson

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.reading import bare, is_beat
from peer.simulation.workers import Agent, result_of
from peer.simulation.world import World
from peer.storage import Home

Row = tuple[str, int, str, str]  # state, attempt, worker, result
_TOLD = (
    "SELECT data FROM item WHERE author = ? AND kind IN ('task', 'step') AND state = 'processed'"
    " ORDER BY n"
)
heard_ms = 30 * 60_000  # who was heard so lately keeps its task


class Tasks(Checker):
    """Who is heard keeps its task, no task is lost, and one result of each counts, once.

    Heard is whose genuine heartbeat, which the keeper could see before it took the task away, names
    the attempt and is at most half an hour old. A result counts of the attempt that the keeper knew
    as the last one. Who could place no heartbeat for a lease is at no task of others. When all is
    quiet every task is over, and nobody is at one, but for those of or for somebody who is gone.
    What was stopped stays so, and whoever was told ends its agent. No keeper counts more tokens
    than agents used up. For how long two were at one task is counted.
    """

    of_each_other = True

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._known: dict[Instance, tuple[Home, dict[str, Row]]] = {}
        self._shared: set[str] = set()
        self._beats: dict[Instance, int] = {}  # when it placed its last one
        self._agents: dict[str, set[Agent]] = {}  # who was ever at a task

    def wrote(self, instance: Instance, path: str, data: bytes) -> None:
        if is_beat(path):
            self._beats[instance] = self.world.now_ms

    def after(self, instance: Instance, what: str, calls: int) -> None:
        for agent in instance.agents if what == "work" else ():
            since = max(agent.began_ms, self._beats.get(instance, 0))
            if self.world.now_ms - since > (agent.attempt.task.options.lease or self.world.now_ms):
                self.fail(instance.name, f"is at {agent.grant[:8]}, and nobody can hear of it")
            self._agents.setdefault(agent.grant.partition(":")[0], set()).add(agent)
            if not instance.failed and self._is_stopped(instance, agent):
                self.fail(instance.name, f"is at {agent.grant[:8]}, and was told to stop")
        if not instance.honest or not instance.news(self.name, "task"):
            return
        rows: dict[str, Row] = {
            row[0]: row[1:]
            for row in instance.home.db.read(
                "SELECT id, state, attempt, worker, result FROM task"
                " WHERE json_extract(options, '$.keeper') IS NULL"
            )
        }
        home, before = self._known.get(instance, (None, {}))
        self._known[instance] = instance.home, rows
        if home is not instance.home:
            return
        for task, row in sorted(before.items()):
            if task not in rows:
                self.fail(instance.name, f"lost task {task[:8]}")
            if rows[task] != row:
                self._judge(instance, task, row, rows[task])

    def _is_stopped(self, instance: Instance, agent: Agent) -> bool:
        """Whether the last word that a peer took from the keeper of a task was to stop it."""
        task, last = agent.grant.partition(":")[0], None
        for (data,) in instance.home.db.read(_TOLD, agent.attempt.task.options.keeper):
            body = orjson.loads(data)["body"]
            last = body if body["task"] == task else last
        said = last and (last.get("step"), f"{task}:{last.get('attempt')}")
        return said == ("cancelled", agent.grant)

    def _judge(self, instance: Instance, task: str, before: Row, now: Row) -> None:
        (state, attempt, worker, _), by = before, before[2] or instance.identity.address
        if state in ("done", "cancelled"):
            self.fail(instance.name, f"task {task[:8]} was {state}, and is {now}")
        if now[0] == "done":
            if now[3] != result_of(f"{task}:{attempt}", by):
                self.fail(instance.name, f"task {task[:8]} is done by {now[3]}, and was {before}")
            counted = instance.home.tasks.spent_on(instance.home.tasks.get(task))[0]
            used = sum(one.tokens for one in self._agents.get(task, ()))
            if counted > used:
                self.fail(instance.name, f"counts {counted} tokens for {task[:8]}, of {used}")
        elif state == "running" != now[0] and worker:
            self._heard(instance, f"{task}:{attempt}", bare(worker))

    def _heard(self, instance: Instance, grant: str, worker: str) -> None:
        task, beat = grant.partition(":")[0], instance.beats.get(worker)
        silent = "SELECT 1 FROM task WHERE id = ? AND why LIKE '%not heard%'"
        if beat is None or instance.home.db.one(silent, task) is None:
            return
        if instance.view.troubles.hid(f"peers/{worker}/heartbeat.json"):
            return
        other, work = self.world.instances[worker], orjson.loads(beat.data)["signed"].get("work")
        age = self.world.now_ms - beat.at_ms
        is_known = other.honest and beat.epoch not in other.doubled
        if is_known and work and grant in work["holds"] and age <= heard_ms:
            self.fail(
                instance.name,
                f"takes {grant[:8]} from {worker}, whose heartbeat of {age // 60_000} min ago"
                " names it",
            )

    def round_ended(self) -> None:
        everybody = [*self.world.instances.values(), *self.world.twins.values()]
        at = Counter(agent.grant.partition(":")[0] for one in everybody for agent in one.agents)
        if at:
            shared = {task for task, count in at.items() if count > 1}
            self._shared |= shared
            self.world.totals["agents_rounds"] += at.total()
            self.world.totals["agents_rounds_double"] += at.total() - len(at)
            self.world.totals["tasks_double"] = len(self._shared)

    def settled(self) -> None:
        if not self.world.quiet:  # a shortened run has no quiet phase
            return
        there = {one.name for one in self.world.honest() if one.on}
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
                if on is None or bare(on) in there:
                    self.fail(
                        name, f"task {id_[:8]} is {state}:{attempt} with {worker or on}: {why}"
                    )
            if any(bare(at.attempt.task.options.keeper or name) in there for at in one.agents):
                self.fail(name, f"is still at {one.agents[0].grant[:8]}")
