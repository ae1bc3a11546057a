"""What the lab machine plays: calm after the last cut, a verdict, and traffic until the next one.

python -m tests.crash.inside A B PATIENCE, with LEDGER (a file of the host), CUT, SEED and FRAIL.
It tells the host on the console, one line of JSON each: what is about to be written, what was told.
"""

from __future__ import annotations

import json
import os
import random
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

from peer.core.clock import Clock, SystemClock
from soma_protocol.errors import SomaError
from soma_protocol.page import ALL
from tests.crash.ledger import Ledger, find_databases, install_audit_triggers
from tests.crash.processes import ForkedProcess
from tests.crash.world import PEERS, Operation, World
from tests.support import homes

CONSOLE_PREFIX = "CRASH "
LATE_JOINERS = ("late", "later")
MAX_RECOVERY_ROUNDS = 30


class ConsoleLedger(Ledger):
    """Notes go to the host; what was noted is read from its file."""

    def append(self, kind: str, **fields: Any) -> None:
        write_to_host(kind, **fields)


def write_to_host(kind: str, **fields: Any) -> None:
    """A line on the console, in one go."""
    words = f"\n{CONSOLE_PREFIX}{json.dumps({'what': kind, **fields})}\n".encode()
    while words:
        words = words[os.write(1, words) :]


class GuestWorld(World):
    """The world of this machine, as seen from one of its mounts; time is what it is."""

    def __init__(self, mount: Path) -> None:
        super().__init__(Path("/run"))
        self.home = Path("/run/home")
        self.share = mount
        self.ledger = ConsoleLedger(Path(os.environ["LEDGER"]))

    def clock(self) -> Clock:
        return SystemClock()

    def advance_time(self, ms: int) -> None:
        """It goes by itself."""


def set_up_network(mounts: list[Path]) -> None:
    """The network, once."""
    worlds = [GuestWorld(mount) for mount in mounts]
    from peer.stewards.create_network import create_network
    from tests.support.network import SeededEntropy

    home = str(worlds[0].home)
    share = str(mounts[0])
    clock = SystemClock()
    create_network(home, share, "lab", "kay", None, clock, SeededEntropy("kay"))
    for number, name in enumerate(PEERS):
        worlds[number % 2].run(Operation("", "join", name), seed=name)
    for name in PEERS:
        worlds[0].run(Operation("", "admit", name), seed=name)
    install_audit_triggers(worlds[0].home)
    (worlds[0].home / "founded").touch()
    os.sync()


def run_recovery_rounds(world: GuestWorld, cache_delay_s: float) -> list[str]:
    """Rounds until nothing waits; what did not work."""
    odd = []
    for late in filter(world.has_peer, LATE_JOINERS):
        for what in ("join", "admit"):  # again: the first may have died half-way
            run_and_report(world, Operation("", what, late))
    install_audit_triggers(
        world.home
    )  # only now: a home that a cut left half made had no tables to watch
    for number in range(MAX_RECOVERY_ROUNDS):
        waits = []
        for name in find_databases(world.home):
            peer = world.open_context(name)
            try:
                world.run(Operation("", "tick", name), seed=time.time_ns())
                waits += homes.list_pending_audiences(peer)
            except SomaError as error:
                odd.append(f"tick of {name}: {error}")
            finally:
                peer.home.close()
        if number >= 3 and not waits:
            break
        time.sleep(cache_delay_s / 4)
    return odd


def generate_traffic(
    world: GuestWorld, name: str, rng: random.Random, cut: str, report: object
) -> None:
    """Traffic without end."""
    others = [other for other in PEERS if other != name]
    for number in range(1_000_000):
        what = rng.choices(["send", "share", "tick", "repair"], [40, 10, 48, 2])[0]
        to = (ALL,) if what == "share" else tuple(rng.sample(others, rng.choice([1, 2])))
        text = f"{name} {number} before cut {cut}" if what in ("send", "share") else ""
        run_and_report(world, Operation("", what, name, to if text else (), text))


def run_and_report(world: GuestWorld, operation: Operation) -> None:
    """Do it, and tell the host what a command would have printed."""
    said: dict[str, Any] = {}
    world.record_attempt(operation)
    try:
        world.run(operation, seed=time.time_ns(), report=said.update)
    except SomaError as error:
        write_to_host("problem", act=str(operation), text=str(error))
    else:
        world.record_success(operation, said)


def main() -> None:
    """Calm, verdict, traffic."""
    mounts = [Path(word) for word in sys.argv[1:3]]
    patience = float(sys.argv[3])
    world = GuestWorld(mounts[0])
    cut = os.environ["CUT"]
    seed = os.environ["SEED"]
    odd: list[str] = []
    if not (world.home / "founded").exists():
        set_up_network(mounts)
    else:
        odd = run_recovery_rounds(world, patience)
        frail = os.environ["FRAIL"] == "1"
        verdict = world.verify(strict=not frail)
        verdict.unhealthy += [] if frail else world.list_doctor_problems()
        told = len(world.ledger.read("told"))
        write_to_host("verdict", found=vars(verdict), odd=odd, told=told)
    if cut == "none":
        return
    lives = []
    for number, name in enumerate(PEERS):
        dice = random.Random(f"{seed} {cut} {name}")
        lives.append(
            ForkedProcess(
                partial(generate_traffic, GuestWorld(mounts[number % 2]), name, dice, cut)
            )
        )
    write_to_host("ready")
    late = LATE_JOINERS[int(cut) % 2]
    run_and_report(world, Operation("", "admit" if world.has_peer(late) else "join", late))
    for process in lives:
        end = process.wait()
        write_to_host("ended", code=end.code, trace=end.trace)


if __name__ == "__main__":
    main()
