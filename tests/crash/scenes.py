"""The scenes of the crash campaign: prepared network states and the operations to crash.

`SCENES` is keyed by the names in the results table. Every operation of a scene starts from the same
state.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from typing import NamedTuple

from soma_protocol import DAY_MS
from soma_protocol.page import ALL
from tests.crash.ledger import install_audit_triggers
from tests.crash.world import MAILBOX, PEERS, QUARTER_DAY_MS, Operation, World
from tests.support import homes

LATE_JOINER = "late"


class Scene(NamedTuple):
    """A function that prepares a world, and the operations to crash in it one at a time.

    `name` is part of each trial's name, from which the trial's seed is derived.
    """

    name: str
    set_up: Callable[[World], None]
    operations: tuple[Operation, ...]


def run_round(world: World, names: tuple[str, ...] = PEERS) -> None:
    world.advance_time(QUARTER_DAY_MS)
    world.run_all(*(Operation("", "tick", name) for name in names))


def _set_up_traffic(world: World) -> None:
    """Create a network with messages, insights, questions and receipts in transit."""
    world.set_up_network()
    run_round(world)
    world.run_all(Operation("", "share", "scout", (ALL,), "copper conducts"))
    run_round(world)
    world.run_all(
        Operation("", "send", "core", ("scout",), "pushed, with a file"),
        Operation("", "ask", "smith", ("scout",), "what conducts?"),
        Operation("", "send", "scout", ("core", "smith"), "to both, with a file"),
        Operation("", "tick", "scout"),
        Operation("", "share", "smith", (ALL,), "tin melts"),
        Operation("", "send", "core", ("scout", "smith"), "once more"),
        Operation("", "ask", "core", ("scout",), "does copper conduct?"),
    )


def _set_up_pending_join(world: World) -> None:
    _set_up_traffic(world)
    world.run_all(Operation("", "join", LATE_JOINER))


def _set_up_admitted_peer(world: World) -> None:
    _set_up_pending_join(world)
    world.run_all(Operation("", "admit", LATE_JOINER))
    install_audit_triggers(world.home)


def _set_up_restored_home(world: World) -> None:
    """Restore core from an outdated backup, so that it pauses itself."""
    _set_up_traffic(world)
    [folder] = (world.home / "peers").glob("core.*")
    backup = world.base / "backup"
    shutil.copytree(folder, backup)
    world.run_all(
        Operation("", "tick", "core"),
        Operation("", "send", "core", ("scout",), "of a life that will be lost"),
        *(Operation("", "tick", name) for name in ("scout", "smith", "core", "scout")),
    )
    shutil.rmtree(folder)
    shutil.move(backup, folder)
    world.run_all(Operation("", "tick", "core"))


def _set_up_repaired_home(world: World) -> None:
    _set_up_restored_home(world)
    world.run_all(Operation("", "repair", "core"))


def _set_up_damaged_database(world: World) -> None:
    """Corrupt an index in core's database while leaving all rows readable."""
    _set_up_traffic(world)
    [file] = (world.home / "peers").glob("core.*/home.db")
    homes.corrupt_btree(file)


def _set_up_expiring_data(world: World) -> None:
    """Prepare messages, pages, feed pages and items that all expire on day 366.

    By then smith has been offline for three months.
    """
    _set_up_traffic(world)
    for _ in range(3):
        run_round(world)
    world.advance_time(DAY_MS)
    run_round(world)
    world.advance_time(267 * DAY_MS)
    world.run_all(Operation("", "share", "core", (ALL,), "a first piece"))
    world.run_all(Operation("", "share", "core", (ALL,), "a second piece"))
    run_round(world)
    run_round(world)
    world.advance_time(33 * DAY_MS)
    world.run_all(
        Operation("", "send", "core", ("smith",), "smith sleeps, and this expires"),
        Operation("", "send", "core", ("scout",), "scout is awake"),
    )
    run_round(world, ("scout", "core"))
    world.advance_time(DAY_MS)
    run_round(world, ("core", "scout"))
    world.advance_time(62 * DAY_MS)


def set_up_governance(world: World) -> None:
    """Publish one insight, then require approval for further ones."""
    world.set_up_network()
    run_round(world)
    world.run_all(Operation("", "share", "core", (ALL,), "copper conducts"))
    run_round(world)
    world.enable_governance()
    run_round(world, (*PEERS, MAILBOX))


def _set_up_approval_request(world: World) -> None:
    set_up_governance(world)
    world.run_all(Operation("", "share", "core", (ALL,), "tin melts"))
    run_round(world, (*PEERS, MAILBOX))


SCENES: dict[str, tuple[Scene, ...]] = {
    "send": (
        Scene(
            "busy",
            _set_up_traffic,
            (
                Operation("send", "send", "core", ("scout", "smith"), "struck"),
                Operation("send", "send", "core", ("scout",), "struck, with a file"),
                Operation("send", "share", "core", (ALL,), "struck, for all"),
                Operation("send", "ask", "core", ("scout",), "struck?"),
            ),
        ),
    ),
    "tick": (
        Scene("busy", _set_up_traffic, tuple(Operation("tick", "tick", name) for name in PEERS)),
    ),
    "admit": (
        Scene("busy", _set_up_traffic, (Operation("admit", "join", LATE_JOINER),)),
        Scene("invited", _set_up_pending_join, (Operation("admit", "admit", LATE_JOINER),)),
        Scene(
            "admitted",
            _set_up_admitted_peer,
            (Operation("admit", "tick", LATE_JOINER), Operation("admit", "tick", "core")),
        ),
    ),
    "repair": (
        Scene("restored", _set_up_restored_home, (Operation("repair", "repair", "core"),)),
        Scene("damaged", _set_up_damaged_database, (Operation("repair", "repair", "core"),)),
        Scene(
            "repaired",
            _set_up_repaired_home,
            (Operation("repair", "tick", "core"), Operation("repair", "tick", "scout")),
        ),
    ),
    "requests": (
        Scene(
            "governed",
            set_up_governance,
            (Operation("requests", "share", "core", (ALL,), "struck, with a request"),),
        ),
        Scene("asked", _set_up_approval_request, (Operation("requests", "approve", MAILBOX),)),
    ),
    "knowledge": (
        Scene(
            "governed",
            set_up_governance,
            (
                Operation("knowledge", "dispute", "scout", (ALL,), "struck: it does not"),
                Operation("knowledge", "retract", "core", (ALL,), "struck: it was wrong"),
            ),
        ),
    ),
    "retention": (
        Scene(
            "old",
            _set_up_expiring_data,
            (Operation("retention", "tick", "core"), Operation("retention", "tick", "scout")),
        ),
    ),
}
