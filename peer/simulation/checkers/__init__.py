"""What must hold: a class each, in files by subject; the first line of its docstring says it.

A checker sees the world from outside: what was promised and processed (the ledger), what lies on
the drive, what homes hold; it trusts no counter and no report of the code it checks. It raises
`Broken` through `fail`.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import NoReturn

from peer.simulation.instance import Instance
from peer.simulation.ledger import Message
from peer.simulation.world import LARGE_NETWORK_PEERS, InvariantViolation, World
from soma_protocol import DAY_MS

CHECKER_MODULES = (
    "bounds",
    "effects",
    "health",
    "links",
    "messages",
    "rulings",
    "signatures",
    "tasks",
)


class Checker:
    """Someone who watches; each method is called where its name says."""

    has_quadratic_state = False  # it remembers something of everybody for everybody

    def __init__(self, world: World) -> None:
        self.world = world
        self.name = type(self).__name__.lower()

    def before_operation(self, instance: Instance, operation: str) -> None:
        """A tick or a send (`what`) is about to begin."""

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """It has ended or died; `calls` of the shared folder it made (of a tick)."""

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """A peer placed a file."""

    def on_signed(self, instance: Instance, message: bytes) -> None:
        """A peer's key signed something: the pre-authentication encoding."""

    def on_item_processed(self, instance: Instance, item_id: str) -> None:
        """The effects of an item were committed in a home."""

    def on_items_received(self, instance: Instance, items: list[tuple[str, str]]) -> None:
        """A home holds new items of others: (id, full address of the author)."""

    def on_round_end(self) -> None:
        """Another interval of the schedule is over."""

    def on_run_end(self) -> None:
        """The quiet phase is over: everything must have come to rest."""

    def is_past_retention(self, message: Message) -> bool:
        """Whether homes may have let go of it: it had its year, or nearly so."""
        return (self.world.round - message.round) * self.world.every_ms > 350 * DAY_MS

    def fail(self, peer_name: str, text: str) -> NoReturn:
        """Something does not hold."""
        raise InvariantViolation(self.world.make_violation(self.name, peer_name, text))


@cache
def load_checkers() -> dict[str, type[Checker]]:
    """All checkers by name, sorted."""
    for subject in CHECKER_MODULES:
        import_module(f"{__name__}.{subject}")
    return dict(sorted((one.__name__.lower(), one) for one in Checker.__subclasses__()))


def describe_checker(name: str) -> str:
    """What a checker holds, in a line."""
    return (load_checkers()[name].__doc__ or "").partition("\n")[0]


def create_checkers(world: World) -> list[Checker]:
    """One of each for a world; in a crowd none of those whose memory grows with its square."""
    many = len(world.instances) > LARGE_NETWORK_PEERS
    return [
        one(world) for one in load_checkers().values() if not (many and one.has_quadratic_state)
    ]
