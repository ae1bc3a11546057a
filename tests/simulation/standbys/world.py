"""Three machines with real homes, on the simulator's clocks and drive.

The product runs unchanged, through its commands and its API. `World.patch_system` replaces only
the system below it, and each call goes to the machine whose process is running. A process that
waits lets the other machines tick meanwhile, as a handover needs.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from peer.home.agent_facts import list_agent_folders
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.database import Database
from peer.home.storage.paths import DATABASE_FILE, read_identity, select_identity
from soma_protocol.errors import ShareError
from tests.simulation.simulator.drive import Drive, DriveView, Killed
from tests.simulation.simulator.machine import VirtualClock
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.standbys.homes import HomePool
from tests.support.harness.in_process import run_command
from tests.support.peer_cli import CliResult

AGENT = "books"
PEER_NAMES = {"laptop": "kay", "server": "server", "mini": "mini"}  # The laptop is the steward's.
INTERVAL_MS = 5 * 60_000
_MIN_WAIT_MS = 30_000  # A shorter wait lasts this long, because each poll costs time.
_FILE_CHANGES = ("replace", "rename", "unlink", "remove")


@dataclass(eq=False)
class Machine:
    """A machine and its present faults. Times are the world's.

    Attributes:
        state: `up`, `off` or `asleep`.
        cut_off_at: Since when it has lacked the other machines' changes, or None.
        returned_at: When it last woke, started or was connected again.
        woke_at: When it last woke or started.
        seen_at: The end of its last complete tick that the others could see.
        writes_left: The writes after which its process is killed, or None.
        is_killed: Whether its present process is dead, so that no cleanup can write.
    """

    name: str
    base: Path
    clock: VirtualClock
    view: DriveView
    entropy: SeededRng
    next_tick_ms: int
    state: str = "up"
    cut_off_at: int | None = None
    returned_at: int = -(1 << 40)
    woke_at: int = -(1 << 40)
    seen_at: int = 0
    writes_left: int | None = None
    is_killed: bool = False

    @property
    def peer_name(self) -> str:
        """Its name in the roster."""
        return PEER_NAMES[self.name]

    @cached_property
    def folder(self) -> str:
        """Its identity directory."""
        return select_identity(str(self.base / "home"), "peers", self.peer_name, None)[0]

    @property
    def agent_folder(self) -> str | None:
        """The agent's identity directory if this machine has the agent, or else None."""
        return next(iter(list_agent_folders(self.folder)), None)

    @property
    def is_healthy(self) -> bool:
        """Whether it is running and connected."""
        return self.state == "up" and self.cut_off_at is None


@dataclass
class Record:
    """The outcome of a seed: its events, their counts, and the violated invariants."""

    seed: int
    events: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    violations: list[str] = field(default_factory=list)


class World:
    """Simulated time, and the machines whose homes are below a directory.

    Attributes:
        run_job: The work of a machine in each interval.
    """

    def __init__(self, base: Path, seed: int, now_ms: int = 0) -> None:
        self.base = base
        self.now_ms = now_ms
        self.rng = SeededRng(seed, "standbys")
        self.record = Record(seed)
        self.drive = Drive(lambda: self.now_ms, self._advance_time)
        self.run_job: Callable[[Machine], None] = lambda machine: None
        self.machines = [
            Machine(
                name,
                base / name,
                VirtualClock(lambda: self.now_ms, booted_ms=-INTERVAL_MS),
                self.drive.mount(name, self.rng.fork("lag", name)),
                self.rng.fork("entropy", name),
                now_ms + 1 + self.rng.fork("slot", name).randrange(INTERVAL_MS),
            )
            for name in PEER_NAMES
        ]
        self.laptop, self.server, self.mini = self.machines
        self._homes = HomePool()
        self._running: list[Machine] = []
        for machine in self.machines:
            machine.view.step = self._pass_drive_step

    @property
    def current(self) -> Machine:
        """The machine whose process is running."""
        return self._running[-1]

    @property
    def is_steady(self) -> bool:
        """Whether all machines are healthy, and have had the time to hear from each other."""
        return all(
            machine.is_healthy and self.now_ms - machine.returned_at > 2 * INTERVAL_MS
            for machine in self.machines
        )

    def list_hosts(self) -> list[Machine]:
        """Return the machines that have the agent, whether or not they are running."""
        return [machine for machine in self.machines if machine.agent_folder]

    def log(self, kind: str, text: str) -> None:
        """Record and count an event."""
        self.record.counts[kind] += 1
        self.record.events.append(f"{self.now_ms / 60_000:6.1f} min  {kind}: {text}")

    def report(self, invariant: str, text: str) -> None:
        """Record a violation."""
        self.log("VIOLATION", f"{invariant}: {text}")
        self.record.violations.append(f"{invariant}: {text}")

    def _advance_time(self, duration_ms: int) -> None:
        self.now_ms += duration_ms

    def pass_time(self, duration_ms: int) -> None:
        """Run the jobs that become due, except on the machines that are waiting for this."""
        end_ms = self.now_ms + duration_ms
        while due := [
            machine
            for machine in self.machines
            if machine.next_tick_ms <= end_ms and machine not in self._running
        ]:
            machine = min(due, key=lambda each: each.next_tick_ms)
            self.now_ms = max(self.now_ms, machine.next_tick_ms)
            while machine.next_tick_ms <= self.now_ms:
                machine.next_tick_ms += INTERVAL_MS
            if machine.state == "up":
                self.run_job(machine)
        self.now_ms = max(self.now_ms, end_ms)

    @contextmanager
    def start_process(self, machine: Machine) -> Iterator[None]:
        """Run a block as a machine's process, which a kill or an outage of the drive may end."""
        self._running.append(machine)
        try:
            yield
        except Killed, ShareError:
            pass
        finally:
            if machine.is_killed:
                self._homes.clear()
            machine.is_killed = False
            self._running.pop()

    @contextmanager
    def inspect(self, machine: Machine, folder: str | None = None) -> Iterator[LocalPeer]:
        """Yield a machine's peer, or that in a directory of its home, in order to read it."""
        folder = folder or machine.folder
        self._running.append(machine)
        try:
            peer = open_peer(folder, read_identity(folder), defer_key=True)
            with closing(peer.home):
                yield peer
        finally:
            self._running.pop()

    def run_command(self, machine: Machine, *arguments: str, stdin: str = "") -> CliResult:
        """Run a `peer` command on a machine. The exit code of a killed one is -9."""
        environment = {**os.environ, "PEER_HOME": str(machine.base / "home")}
        with self.start_process(machine):
            code, out, err = run_command(arguments, stdin.encode(), environment, machine.base)
            if not machine.is_killed:
                return CliResult(code, out.decode(), err.decode())
        return CliResult(-9, "", "killed")

    def pass_write(self, label: str) -> None:
        """Kill the running process if this is the chosen write, or if it is dead already."""
        machine = self.current
        if machine.writes_left == 0:
            machine.writes_left, machine.is_killed = None, True
            self.log("kill", f"{machine.name} at {label}")
        if machine.is_killed:
            raise Killed
        if machine.writes_left:
            machine.writes_left -= 1

    def _pass_drive_step(self, moment: str, operation: str, path: str, data: bytes) -> None:
        if moment == "before" and operation in ("place", "remove"):
            self.pass_write("a write to the drive")

    @contextmanager
    def patch_system(self, *, has_drive: bool = True) -> Iterator[None]:
        """Give the product the running machine's clock, entropy, drive and kills."""
        clocks = SimpleNamespace(
            time_ns=lambda: self.current.clock.wall_ms() * 1_000_000,
            monotonic_ns=lambda: self.current.clock.monotonic_ms() * 1_000_000,
            sleep=lambda seconds: self.pass_time(max(round(seconds * 1000), _MIN_WAIT_MS)),
            process_time=time.process_time,
        )
        entropy = SimpleNamespace(urandom=self._draw_bytes)
        replacements: dict[str, object] = {
            "peer.home.clock.time": clocks,
            "peer.home.clock.os": entropy,
            "peer.home.clock.read_boot_id": self._read_boot_id,
            "peer.home.storage.database.Database.transaction": self._wrap_transaction(),
            **{f"os.{name}": self._wrap_file_change(name) for name in _FILE_CHANGES},
        }
        if has_drive:
            replacements["peer.home.shared_folder.FolderShare"] = lambda *_, **__: self.current.view
        with self._homes.install(), ExitStack() as stack:
            for target, replacement in replacements.items():
                stack.enter_context(patch(target, replacement))
            yield

    def _draw_bytes(self, size: int) -> bytes:
        return self.current.entropy.random_bytes(size)

    def _read_boot_id(self) -> str:
        return self.current.clock.boot_id()

    def _wrap_transaction(self) -> Callable[..., AbstractContextManager[None]]:
        original = Database.transaction

        @contextmanager
        def transaction(database: Database, *, durable: bool = True) -> Iterator[None]:
            with original(database, durable=durable):
                yield
                self.pass_write("a commit")

        return transaction

    def _wrap_file_change(self, name: str) -> Callable[..., None]:
        original = getattr(os, name)

        def change_file(path: Any, *arguments: Any, **options: Any) -> None:
            if self._running and str(path).startswith(str(self.current.base)):
                self.pass_write(f"the {name} of a file")
            if DATABASE_FILE in str(path) or os.path.isdir(path):
                self._homes.clear()
            original(path, *arguments, **options)

        return change_file
