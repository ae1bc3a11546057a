"""Registry of the faults that the simulator can inject.

Each fault is a function, grouped into modules by cause and registered under its public name:

    @register_fault("clock-jump")
    def inject_clock_jump(world: World, instance: Instance, rng: SeededRng) -> str | None: ...

The function is called in a slot of `instance`, just before it ticks, at the rate that the scenario
sets. It changes the world immediately or arms an action for a step of the coming tick. It returns a
short description, or None if the fault could not be injected and nothing changed. A lasting fault
schedules its own end with `World.schedule_recovery`.

The host's faults act on ciphertext. Forgers are given every encryption key, so that only signatures
stand in their way.

Fault names and RNG labels seed the random numbers, so changing one changes every run. Descriptions
are hashed into the digest of a run.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from importlib import import_module

from tests.simulation.simulator.extensions import list_workloads
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.world import World

FaultInjector = Callable[[World, Instance, SeededRng], str | None]

FAULT_MODULES = (
    "drive",
    "files",
    "machines",
    "byzantine",
    "outsiders",
    "membership",
    "stewards",
    "encryption",
)
MIN_HONEST_PEERS = 3  # No fault reduces the number of honest members below this.
# Names of the peers that the `join` fault adds.
NEWCOMERS = ("newcomer-1", "newcomer-2", "newcomer-3")
_injectors: dict[str, FaultInjector] = {}


def register_fault(name: str) -> Callable[[FaultInjector], FaultInjector]:
    """Return a decorator that registers a fault injector under the name used in scenarios."""

    def register(injector: FaultInjector) -> FaultInjector:
        _injectors[name] = injector
        return injector

    return register


@cache
def load_faults() -> dict[str, FaultInjector]:
    """Import all fault modules and return the injectors, sorted by fault name."""
    for module in FAULT_MODULES:
        import_module(f"{__name__}.{module}")
    list_workloads()  # This imports the faults of extensions.
    return dict(sorted(_injectors.items()))
