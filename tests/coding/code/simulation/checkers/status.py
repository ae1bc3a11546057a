"""Checker for the user's status: it must not say that all is well while a task cannot progress."""

from __future__ import annotations

from peer.coding.tasks.progress.assess import assess_progress
from peer.coding.tasks.storage.store import TaskStore
from peer.interfaces.views.action_items import list_action_items
from soma_protocol import HOUR_MS
from tests.coding.code.simulation.checkers.night import TaskRow, read_task_rows
from tests.coding.code.simulation.state import WorkerProcess
from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.parsing import strip_cluster
from tests.simulation.simulator.world import World

MAX_SILENT_ROUNDS = 4  # A lease, and the round in which the last heartbeat is read.
MAX_BACKOFF_MS = HOUR_MS
MAX_IDLE_ROUNDS = 12  # An engine's cooldown, a lease, and a message in each direction.
_ACTIVE_STATES = ("submitted", "waiting", "open", "running", "merging")


class StatusChecker(Checker):
    """Check that the status never says that all is well while a task cannot progress.

    The truth comes from the simulated machines. A task cannot progress if the coordinator or worker
    that the user is shown has been off or cut off from the user for more than a lease. Whatever the
    cause, it cannot either if no agent has run and no task has changed anywhere for a long time.

    The status is read before and after each of the user's ticks, and thus also just after waking.
    """

    name = "status"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._reached_ms: dict[str, int] = {}
        self._isolated_operations: dict[str, tuple[object, int]] = {}  # Partition and time.
        self._states: dict[str, set[tuple[str, int, int, str]]] = {}
        self._active_ms = 0
        self._user_off_ms = 0

    def on_round_end(self) -> None:
        """Note until when the user's machine was off, and could not run its own tasks."""
        user = self.world.instances.get(self.world.user_name)
        if user is not None and not user.powered_on:
            self._user_off_ms = self.world.now_ms

    def before_operation(self, instance: Instance, operation: str) -> None:
        """Check the status that the user gets without a tick."""
        for name, (side, at_ms) in self._isolated_operations.items():
            if side not in self.world.drive.partitions:  # What it wrote there has arrived.
                self._reached_ms[name] = max(self._reached_ms.get(name, 0), at_ms)
        if (instance.name, operation) == (self.world.user_name, "tick"):
            self._check_status(instance)

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Note the peer's activity, and check the status after the user's tick."""
        world = self.world
        if (user := world.instances.get(world.user_name)) is None:
            return
        if instance.view.store is user.view.store:
            self._reached_ms[instance.name] = world.now_ms
        elif world.drive.partitions:
            self._isolated_operations[instance.name] = world.drive.partitions[0], world.now_ms
        before = self._states.get(instance.name)
        if instance.has_changed(self.name, "task"):
            rows = read_task_rows(instance).values()
            self._states[instance.name] = {
                (row.id, row.term, row.attempt, row.state) for row in rows
            }
        if (
            instance[WorkerProcess].agents
            or instance[WorkerProcess].merge_step
            or self._states[instance.name] != before
        ):
            self._active_ms = world.now_ms
        self.before_operation(instance, operation)

    def _find_obstacle(self, row: TaskRow) -> str:
        world = self.world
        worker = row.assignee if row.state == "running" else ""
        for name in map(strip_cluster, filter(None, (row.coordinator, worker))):
            machine = world.instances[name]
            is_cut_off = machine.view.store is not world.instances[world.user_name].view.store
            silent_ms = world.now_ms - self._reached_ms.get(name, 0)
            is_silent = silent_ms > MAX_SILENT_ROUNDS * world.every_ms
            if is_silent and (is_cut_off or not machine.powered_on):
                return f"{name} has been out of reach for {silent_ms // 60_000} min"
        idle_ms = world.now_ms - max(self._active_ms, 0 if row.coordinator else self._user_off_ms)
        if idle_ms > MAX_BACKOFF_MS + MAX_IDLE_ROUNDS * world.every_ms:
            return f"nothing has happened for {idle_ms // 60_000} min"
        return ""

    def _check_status(self, user: Instance) -> None:
        if user.running_processes:
            return
        for row in read_task_rows(user).values():
            if row.state not in _ACTIVE_STATES or not (obstacle := self._find_obstacle(row)):
                continue
            peer = user.get_local()
            with user.suspend_armed_actions():
                progress = assess_progress(peer, peer.home[TaskStore].get(row.id))
                if progress.state == "progressing" or not list_action_items(peer, offline=True):
                    self.fail(
                        user.name,
                        f"wrongly reports no problem with task {row.id[:8]} ({row.state}, "
                        f"{progress.state}), although {obstacle}",
                    )
