"""Invariant checkers that observe a simulated network from the outside.

Each invariant is a subclass of `Checker`, grouped into modules by subject. The first line of its
docstring is shown by `python -m tests.simulation list`.

A checker inspects the ledger of sent messages, the files on the drive and the home
databases. It trusts no counter or report of the code under test.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import NoReturn

from soma_protocol import DAY_MS
from tests.simulation.simulator.extensions import list_workloads
from tests.simulation.simulator.ledger import Message
from tests.simulation.simulator.observer import Observer
from tests.simulation.simulator.world import InvariantViolation, World

CHECKER_MODULES = (
    "batches",
    "bounds",
    "effects",
    "health",
    "gossip",
    "messages",
    "governance",
    "privacy",
    "signatures",
)


class Checker(Observer):
    """Base class of invariant checkers, which override the hooks of `Observer`.

    Attributes:
        name: The name shown in violations and in `python -m tests.simulation list`.
    """

    name: str

    def __init__(self, world: World) -> None:
        self.world = world

    def is_past_retention(self, message: Message) -> bool:
        """Return whether a message is old enough (nearly a year) for homes to have deleted it."""
        return (self.world.round - message.round) * self.world.every_ms > 350 * DAY_MS

    def fail(self, peer_name: str, text: str) -> NoReturn:
        """Abort the run by raising `InvariantViolation` for the named peer ("" for none)."""
        raise InvariantViolation(self.world.make_violation(self.name, peer_name, text))


@cache
def load_checkers() -> dict[str, type[Checker]]:
    """Import all checker modules and return the checker classes, sorted by name."""
    for module in CHECKER_MODULES:
        import_module(f"{__name__}.{module}")
    list_workloads()  # This imports the checkers of extensions.
    return dict(sorted((checker.name, checker) for checker in Checker.__subclasses__()))


def create_checkers(world: World) -> list[Checker]:
    """Instantiate all checkers for a world."""
    return [checker(world) for checker in load_checkers().values()]
