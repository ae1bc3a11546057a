"""What goes wrong: a function each, in files by cause, that the decorator `fault` makes known.

    @fault
    def clock_jump(world: World, who: Instance, chance: Chance) -> str | None:
        \"\"\"The wall clock jumps by up to a day and stays there.\"\"\"

It is called in a slot of `who`, before it ticks, as often as the scenario's rate says. It does
something to the world, now or armed for the tick that follows, and returns what it did in words; or
None, where it could not, and nothing happened. What lasts is ended with `world.until`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peer.simulation.instance import Instance
    from peer.simulation.rng import SeededRng
    from peer.simulation.world import World

    FaultInjector = Callable[[World, Instance, SeededRng], str | None]

FAULT_MODULES = ("drive", "files", "machines", "members", "outsiders", "people", "stewards")
MIN_HONEST_PEERS = 3  # who stay, and stay honest
_injectors: dict[str, FaultInjector] = {}


def register_fault(strike: FaultInjector) -> FaultInjector:
    """Make a fault known under the name of its function, with hyphens."""
    _injectors[strike.__name__.replace("_", "-")] = strike
    return strike


@cache
def load_faults() -> dict[str, FaultInjector]:
    """All faults by name, sorted."""
    for cause in FAULT_MODULES:
        import_module(f"{__name__}.{cause}")
    return dict(sorted(_injectors.items()))


def describe_fault(name: str) -> str:
    """What a fault does, in a line."""
    return (load_faults()[name].__doc__ or "").partition("\n")[0]
