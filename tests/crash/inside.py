"""The program that runs inside the virtual machine during power-cut tests.

After each boot it runs recovery rounds, verifies the homes and then generates traffic until the
next cut. Usage: `python -m tests.crash.inside MOUNT_A MOUNT_B CACHE_DELAY_S`, with LEDGER (a file
on the host), CUT, SEED and FRAIL in the environment.

It reports attempted and successful sends to the host as JSON lines on the console.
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

from peer.home.clock import Clock, SystemClock
from peer.membership.stewards.create_network import create_network
from soma_protocol.errors import SomaError
from soma_protocol.page import ALL
from tests.crash.ledger import Ledger, find_databases, install_audit_triggers
from tests.crash.processes import ForkedProcess
from tests.crash.world import PEERS, Operation, World
from tests.support import homes
from tests.support.network import SeededEntropy
from tests.support.polling import pause

CONSOLE_PREFIX = "CRASH "
LATE_JOINERS = ("late", "later")
MAX_RECOVERY_ROUNDS = 30


class ConsoleLedger(Ledger):
    """A ledger that sends new entries to the host and reads old ones from the host's file."""

    def append(self, kind: str, **fields: Any) -> None:
        write_to_host(kind, **fields)


def write_to_host(kind: str, **fields: Any) -> None:
    """Write one JSON event to the console without buffering."""
    data = f"\n{CONSOLE_PREFIX}{json.dumps({'kind': kind, **fields})}\n".encode()
    while data:
        data = data[os.write(1, data) :]


class GuestWorld(World):
    """The virtual machine's world as seen through one of its mounts, in real time."""

    def __init__(self, mount: Path) -> None:
        super().__init__(Path("/run"))
        self.home = Path("/run/home")
        self.share = mount
        self.ledger = ConsoleLedger(Path(os.environ["LEDGER"]))

    def clock(self) -> Clock:
        return SystemClock()

    def advance_time(self, ms: int) -> None:
        """Do nothing, because the guest uses the real clock."""


def set_up_network(mounts: list[Path]) -> None:
    """Create the network and admit the initial peers on first boot."""
    worlds = [GuestWorld(mount) for mount in mounts]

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
    """Tick all peers until no message is pending, and return any errors."""
    problems = []
    for late in filter(world.has_peer, LATE_JOINERS):
        for kind in ("join", "admit"):  # The cut may have interrupted these, so repeat them.
            run_and_report(world, Operation("", kind, late))
    # This must follow the joins, because a half-created home has no tables yet.
    install_audit_triggers(world.home)
    for number in range(MAX_RECOVERY_ROUNDS):
        pending = []
        for name in find_databases(world.home):
            peer = world.open_context(name)
            try:
                world.run(Operation("", "tick", name), seed=time.time_ns())
                pending += homes.list_pending_audiences(peer)
            except SomaError as error:
                problems.append(f"tick of {name}: {error}")
            finally:
                peer.home.close()
        if number >= 3 and not pending:
            break
        pause(cache_delay_s / 4, "the mounts' caches expire")
    return problems


def generate_traffic(
    world: GuestWorld, name: str, rng: random.Random, cut: str, report: object
) -> None:
    """Run random sends, ticks and repairs as one peer until the power is cut."""
    others = [other for other in PEERS if other != name]
    for number in range(1_000_000):
        kind = rng.choices(["send", "share", "tick", "repair"], [40, 10, 48, 2])[0]
        to = (ALL,) if kind == "share" else tuple(rng.sample(others, rng.choice([1, 2])))
        text = f"{name} {number} before cut {cut}" if kind in ("send", "share") else ""
        run_and_report(world, Operation("", kind, name, to if text else (), text))


def run_and_report(world: GuestWorld, operation: Operation) -> None:
    """Run an operation and report its attempt and result to the host."""
    output: dict[str, Any] = {}
    world.record_attempt(operation)
    try:
        world.run(operation, seed=time.time_ns(), report=output.update)
    except SomaError as error:
        write_to_host("problem", operation=str(operation), text=str(error))
    else:
        world.record_success(operation, output)


def main() -> None:
    """Recover from the last cut, report the findings, then generate traffic."""
    mounts = [Path(argument) for argument in sys.argv[1:3]]
    cache_delay_s = float(sys.argv[3])
    world = GuestWorld(mounts[0])
    cut = os.environ["CUT"]
    seed = os.environ["SEED"]
    problems: list[str] = []
    if not (world.home / "founded").exists():
        set_up_network(mounts)
    else:
        problems = run_recovery_rounds(world, cache_delay_s)
        needs_fsck = os.environ["FRAIL"] == "1"
        findings = world.verify(strict=not needs_fsck)
        findings.unhealthy += [] if needs_fsck else world.list_doctor_problems()
        confirmed = len(world.ledger.read("confirmed"))
        write_to_host("verdict", findings=vars(findings), problems=problems, confirmed=confirmed)
    if cut == "none":
        return
    processes = []
    for number, name in enumerate(PEERS):
        rng = random.Random(f"{seed} {cut} {name}")
        processes.append(
            ForkedProcess(partial(generate_traffic, GuestWorld(mounts[number % 2]), name, rng, cut))
        )
    write_to_host("ready")
    late = LATE_JOINERS[int(cut) % 2]
    run_and_report(world, Operation("", "admit" if world.has_peer(late) else "join", late))
    for process in processes:
        result = process.wait()
        write_to_host("ended", code=result.code, trace=result.trace)


if __name__ == "__main__":
    main()
