"""The workloads that the tests of extensions add to the simulator.

Each is the `WORKLOAD` of a module `tests/*/NAME/simulation/workload.py`, so it is removed
together with its extension.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache
from importlib import import_module
from pathlib import Path

from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.world import World

TimedAction = tuple[int, Callable[[], None]]  # With its offset in the round, in milliseconds.


class ExtensionWorkload:
    """An extension's workload. Its module also imports its checkers and faults, to register them.

    Attributes:
        scenario_folder: The directory of its scenario files.
        traffic_kinds: Its keys of `[traffic]` that every peer draws, like messages.
        user_traffic_kinds: Those that only the user of the first peer draws, in `plan_actions`.
    """

    scenario_folder: Path
    traffic_kinds: Sequence[str] = ()
    user_traffic_kinds: Sequence[str] = ()

    def set_up(self, world: World) -> None:
        """Prepare a world before its peers are created."""

    def assign_roles(self, world: World) -> dict[str, tuple[str, ...]]:
        """Return the roles of initial peers, by short name."""
        return {}

    def plan_actions(
        self, world: World, instance: Instance, rates: dict[str, int]
    ) -> list[TimedAction]:
        """Draw a peer's actions in this round, given the rate of each fault per thousand slots.

        An action is skipped unless the peer is running and idle when it is due.
        """
        return []

    def send(self, world: World, instance: Instance, to: list[str], text: str) -> None:
        """Perform one drawn entry of `traffic_kinds`."""

    def checks_items(self, kind: str) -> bool:
        """Return whether its own checkers decide when a peer may write items of this kind."""
        return False


@cache
def list_workloads() -> list[ExtensionWorkload]:
    """Import the workload of each extension that has one."""
    files = sorted(Path(__file__).parents[2].glob("*/*/simulation/workload.py"))
    return [import_module(".".join(file.with_suffix("").parts[-5:])).WORKLOAD for file in files]
