"""The hooks through which an extension adds its own workload to the simulator."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from peer.simulation.instance import Instance
from peer.simulation.world import World

TimedAction = tuple[int, Callable[[], None]]  # With its offset in the round, in milliseconds.


class SimulationHooks:
    """An extension's workload. Its module also imports its checkers and faults, to register them.

    Attributes:
        scenario_folder: The directory of its scenario files, or "".
        traffic_kinds: Its keys of `[traffic]` that every peer draws, like messages.
        user_traffic_kinds: Those that only the user of the first peer draws, in `plan_actions`.
    """

    scenario_folder = ""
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
