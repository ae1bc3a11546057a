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
from peer.simulation.world import Broken, World, crowd
from protocol import DAY_MS

SUBJECTS = ("bounds", "effects", "health", "links", "messages", "rulings", "signatures", "tasks")


class Checker:
    """Someone who watches; each method is called where its name says."""

    of_each_other = False  # it remembers something of everybody for everybody

    def __init__(self, world: World) -> None:
        self.world = world
        self.name = type(self).__name__.lower()

    def before(self, instance: Instance, what: str) -> None:
        """A tick or a send (`what`) is about to begin."""

    def after(self, instance: Instance, what: str, calls: int) -> None:
        """It has ended or died; `calls` of the shared folder it made (of a tick)."""

    def wrote(self, instance: Instance, path: str, data: bytes) -> None:
        """A peer placed a file."""

    def signed(self, instance: Instance, message: bytes) -> None:
        """A peer's key signed something: the pre-authentication encoding."""

    def processed(self, instance: Instance, id_: str) -> None:
        """The effects of an item were committed in a home."""

    def received(self, instance: Instance, items: list[tuple[str, str]]) -> None:
        """A home holds new items of others: (id, full address of the author)."""

    def round_ended(self) -> None:
        """Another interval of the schedule is over."""

    def settled(self) -> None:
        """The quiet phase is over: everything must have come to rest."""

    def is_old(self, message: Message) -> bool:
        """Whether homes may have let go of it: it had its year, or nearly so."""
        return (self.world.round - message.round) * self.world.every_ms > 350 * DAY_MS

    def fail(self, who: str, text: str) -> NoReturn:
        """Something does not hold."""
        raise Broken(self.world.violation(self.name, who, text))


@cache
def known() -> dict[str, type[Checker]]:
    """All checkers by name, sorted."""
    for subject in SUBJECTS:
        import_module(f"{__name__}.{subject}")
    return dict(sorted((one.__name__.lower(), one) for one in Checker.__subclasses__()))


def about(name: str) -> str:
    """What a checker holds, in a line."""
    return (known()[name].__doc__ or "").partition("\n")[0]


def make(world: World) -> list[Checker]:
    """One of each for a world; in a crowd none of those whose memory grows with its square."""
    many = len(world.instances) > crowd
    return [one(world) for one in known().values() if not (many and one.of_each_other)]
