"""Add squads, workers and the user of a night to the simulator."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path

from peer.engines.wire import LEVELS
from peer.platform.shell import quote_posix
from soma_protocol.governance.documents import COORDINATOR_ROLE_PREFIX, SQUAD_ROLE_PREFIX
from tests.coding.code.simulation import faults, merge_queue, user, workers
from tests.coding.code.simulation.checkers import night, status, tasks
from tests.coding.code.simulation.state import ENGINE, TaskLedger
from tests.simulation.simulator.extensions import ExtensionWorkload, TimedAction
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.world import World

REGISTERED_MODULES = (faults, night, status, tasks)


class CodeWorkload(ExtensionWorkload):
    """Tasks from every peer to one squad, or the plans of one user for a repository."""

    scenario_folder = Path(__file__).with_name("scenarios")
    traffic_kinds = ("task",)
    user_traffic_kinds = ("plan", "command")

    def set_up(self, world: World) -> None:
        """Install the scripted engine, and make the first peer the user's if there are plans."""
        # Simulated agents run no commands, and a run must not depend on this machine's sandbox.
        world.settings = world.settings.override(
            {f"engines.{ENGINE}": quote_posix(sys.executable), "work.sandbox": "off"}
            | {f"work.{level}": ENGINE for level in LEVELS}
        )
        if "plan" in world.plan.scenario.traffic:
            world.user_name = world.plan.scenario.list_peer_names(1)[0]
            world.after_item = merge_queue.unpack_results
            world.after_restore = partial(_forget_cancellations, world)

    def assign_roles(self, world: World) -> dict[str, tuple[str, ...]]:
        """Put all peers in the squad. The second one coordinates a user's tasks."""
        if not _has_tasks(world):
            return {}
        roles: dict[str, tuple[str, ...]] = dict.fromkeys(
            world.instances, (f"{SQUAD_ROLE_PREFIX}{workers.SQUAD}",)
        )
        if world.user_name and (coordinator := world.plan.scenario.list_peer_names(2)[1]) in roles:
            roles[coordinator] = (f"{COORDINATOR_ROLE_PREFIX}{workers.SQUAD}", *roles[coordinator])
        return roles

    def plan_actions(
        self, world: World, instance: Instance, rates: dict[str, int]
    ) -> list[TimedAction]:
        """Draw the polls of a peer's worker, and the commands of its user."""
        actions: list[TimedAction] = []
        for poll in range(workers.POLLS_PER_ROUND if _has_tasks(world) else 0):
            rng = world.make_rng("look", instance.view.owner, world.round, poll)
            jitter_ms = rng.randrange(world.every_ms)
            offset_ms = (poll * world.every_ms + jitter_ms) // workers.POLLS_PER_ROUND
            actions.append(
                (offset_ms, partial(_run_worker, world, instance, poll, rates.get("kill", 0)))
            )
        return actions + user.plan_actions(world, instance)

    def send(self, world: World, instance: Instance, to: list[str], text: str) -> None:
        """Submit a task."""
        workers.submit_task(world, instance, to, text)

    def checks_items(self, kind: str) -> bool:
        """Leave the items of tasks to `TaskChecker`."""
        return kind.startswith("task")


WORKLOAD = CodeWorkload()


def _has_tasks(world: World) -> bool:
    return bool(world.user_name or world.plan.scenario.traffic.get("task"))


def _forget_cancellations(world: World, instance: Instance) -> None:
    if instance.name == world.user_name:  # The backup may lack a cancellation.
        world[TaskLedger].unwanted_tasks.clear()


def _run_worker(world: World, instance: Instance, number: int, crash_permille: int) -> None:
    # A peer that has lost its database starts no worker until a tick has read the network again.
    if instance.home.documents.get_digests():
        workers.poll_worker(world, instance, number, crash_permille)
