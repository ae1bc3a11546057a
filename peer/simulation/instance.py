"""One peer on one simulated machine: its home, its view of the drive, its clock, and its end.

A process of it lives for one tick or one command, or goes on (`resident`). It passes steps: before
and after each call of the shared folder, before and after each commit. Something can be armed to
happen at one of them: the process dies there, or somebody else does something first.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from shlex import quote
from typing import TYPE_CHECKING, Any

from peer.core import settings
from peer.core.context import Context, HealthCheck
from peer.core.tick_report import TickReport
from peer.simulation.drive import DriveView
from peer.simulation.faulty_share import Killed
from peer.simulation.machine import ObservedDatabase, VirtualClock, restore_home
from peer.simulation.parsing import HeartbeatLog, HeartbeatRecord, read_plain_item
from peer.simulation.rng import SeededRng
from peer.storage import Home
from peer.storage.blobs import MemoryBlobStore
from peer.storage.database import ChangeStamp
from peer.storage.paths import Identity
from peer.tick.routing import HANDLERS, Handler, HandlerView, Received, combine_handlers
from soma_protocol.effect import Effect
from soma_protocol.messages import BODY_TYPES_BY_KIND
from soma_protocol.signing import Signer
from soma_protocol.tasks import LEVELS

if TYPE_CHECKING:
    from peer.simulation.workers import ScriptedAgent

ENGINE = "scripted"  # it is found on every machine, and never run
_SETTINGS = settings.build_settings(
    # Simulated agents run no commands, and a run must not depend on this machine's sandbox.
    {f"engines.{ENGINE}": quote(sys.executable), "work.sandbox": "off"}
    | {f"work.{level}": ENGINE for level in LEVELS}
)
StepAction = Callable[[str, str, str, bytes], None]
NeighbourRow = tuple[str, str, int, str]  # name, epoch and seq of the newest heartbeat, state


class ObservedSigner(Signer):
    """A key that tells what it signs."""

    __slots__ = ("on_sign", "seed")

    def __init__(self, seed: bytes) -> None:
        super().__init__(seed)
        self.seed = seed
        self.on_sign: Callable[[bytes], None] | None = None

    def sign(self, message: bytes) -> bytes:
        """See `Signer.sign`."""
        if self.on_sign is not None:
            self.on_sign(message)
        return super().sign(message)


@dataclass(slots=True)
class Backup:
    """A home as it was: its bytes, and what had been processed in it."""

    image: bytes
    processed: Counter[str]
    round: int


@dataclass(slots=True, eq=False)
class Instance:
    """`name` is bare. `honest`: it does what the software does.

    `takes_over`: the name was another's before. `on`: its machine runs. `member`: it has not left.
    `others`: the same machine's identities in other clusters, by these.
    `processed` belongs to the home: how often the effects of each item were committed. `doubled`:
    the epochs that existed in two homes (a twin, a restored backup); a new epoch ends what comes of
    it.
    """

    name: str
    identity: Identity
    home: Home
    view: DriveView
    clock: VirtualClock
    signer: ObservedSigner
    entropy: SeededRng
    every_ms: int
    is_daemon: bool = False
    has_custom_handlers: bool = (
        False  # its agent has handlers of its own, which always have something to say
    )
    in_large_network: bool = False  # what it knows of each of the others is not held for checkers
    honest: bool = True
    reuses_name: bool = False
    powered_on: bool = True
    is_member: bool = True
    remote_identities: dict[str, Instance] = field(default_factory=dict)
    slot: int = 0
    processed: Counter[str] = field(default_factory=Counter)
    cloned_epochs: set[str] = field(default_factory=set)
    blobs: MemoryBlobStore = field(default_factory=MemoryBlobStore)
    checks: dict[str, HealthCheck] = field(default_factory=dict)  # for troubles of its own
    report: TickReport | None = None
    failure: str | None = None
    visible_heartbeats: dict[str, bytes] = field(default_factory=dict)  # heartbeats, when it began
    genuine_heartbeats: dict[str, HeartbeatRecord] = field(
        default_factory=dict
    )  # the genuine ones of them
    paused_slots: int = 0  # slots for which its operator has seen it paused
    repairs: int = 0  # in the quiet phase
    steps: int = 0
    expected_steps: int = 40
    running_processes: int = 0  # processes of it that are under way
    armed: list[tuple[int, StepAction]] = field(default_factory=list)
    last_own_row_id: int = 0
    last_received_row_id: int = 0
    on_processed: Callable[[Instance, str], None] | None = None
    durable_state: Backup | None = None  # kept while power may go
    power_cut_armed: bool = False  # in what it does next
    power_cut_scheduled: bool = False  # some time later
    agents: list[ScriptedAgent] = field(default_factory=list)  # that its worker runs now
    _process: Context | None = None
    _pending: list[str] = field(default_factory=list)
    _handlers: dict[str, Handler] = field(default_factory=dict)
    _neighbours: dict[str, NeighbourRow] = field(default_factory=dict)
    _table_stamps: dict[str, tuple[Home, ChangeStamp]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._handlers = {
            kind: self._wrap_handler(HANDLERS.get(kind)) for kind in BODY_TYPES_BY_KIND
        }
        self.view.step = self.pass_step
        self.view.skip = self.try_skip_steps
        self.attach_home(self.home)

    @property
    def database(self) -> ObservedDatabase:
        """The database of its home."""
        assert isinstance(self.home.db, ObservedDatabase)
        return self.home.db

    @property
    def neighbours(self) -> dict[str, NeighbourRow]:
        """What its home says of neighbours, by name; read again where that was written."""
        if not self.in_large_network and not self.has_changed("believed", "neighbour"):
            return self._neighbours
        rows = self.home.db.read("SELECT name, epoch, seq, state FROM neighbour")
        found: dict[str, NeighbourRow] = {row[0]: row for row in rows}
        if not self.in_large_network:
            self._neighbours = found
        return found

    def has_changed(self, observer: str, *tables: str) -> bool:
        """Whether something was written to these tables of its home since `who` asked last."""
        found = self.home, self.home.db.get_change_stamp(*tables)
        before = self._table_stamps.get(observer)
        if before is not None and before[0] is found[0] and before[1] == found[1]:
            return False
        self._table_stamps[observer] = found
        return True

    def add_custom_handler(self, handler: Handler) -> None:
        """Its agent has something to say about everything from now on."""
        self.has_custom_handlers = True
        for kind in BODY_TYPES_BY_KIND:
            own = HANDLERS.get(kind)
            self._handlers[kind] = self._wrap_handler(
                handler if own is None else combine_handlers(own, handler)
            )

    def snapshot_heartbeats(self, log: HeartbeatLog) -> None:
        """Note which heartbeats it can see as it begins."""
        self.visible_heartbeats = self.view.peek_heartbeats()
        self.genuine_heartbeats = log.filter_genuine(self.visible_heartbeats)

    def release_snapshot(self) -> None:
        """What it saw then is of no more use."""
        self.visible_heartbeats = {}
        self.genuine_heartbeats = {}
        if (
            self.in_large_network and not self.running_processes
        ):  # each would hold all others: a million rows
            self.home.unload()
            if self.report is not None:
                self.report.health = list

    def attach_home(self, home: Home) -> None:
        """Live in another home from now on; every process of it is over."""
        self.home = home
        self.database.step = self.pass_step
        self.database.on_commit = self._on_commit
        self.database.on_rollback = self._pending.clear
        self.database.get_savepoint_mark = self._pending.__len__
        self.database.on_savepoint_rollback = self._roll_back_pending
        self._process = None
        self.agents.clear()

    def get_context(self) -> Context:
        """The process that does what comes next: the one that goes on, or a new one."""
        if self._process is None or not self.is_daemon or self.running_processes > 1:
            process = self._create_context()
            if self.running_processes > 1:
                return process
            self._process = process
        for cluster, other in self.remote_identities.items():
            self._process.linked[cluster] = other._create_context()
        return self._process

    def _create_context(self) -> Context:
        return Context(
            identity=self.identity,
            home=self.home,
            share=self.view,
            signer=self.signer,
            clock=self.clock,
            entropy=self.entropy,
            next_beat_ms=self.every_ms,
            handlers=self._handlers,
            cached_blobs=self.blobs,
            checks=self.checks,
            settings=_SETTINGS,
        )

    def begin_operation(self) -> None:
        """A process does something."""
        self.running_processes += 1
        if self.running_processes == 1:
            self.steps = 0
            self.view.interceptors.hidden_paths.clear()
            if self.power_cut_armed and not self.power_cut_scheduled:
                self.durable_state = self.create_backup(0)

    def end_operation(self) -> None:
        """It has ended, or died; what was armed and not reached does not happen."""
        self.running_processes -= 1
        if self.running_processes == 0:
            # Of a tick rather than of the sends in between.
            self.expected_steps = max(self.steps, self.expected_steps * 3 // 4, 10)
            self.armed.clear()
            self.power_cut_armed = False
            if not self.power_cut_scheduled:
                self.durable_state = None

    def arm_action(self, step: int, action: StepAction) -> None:
        """Let something happen at the `at`-th step of what it does next."""
        self.armed.append((step, action))
        self.armed.sort(key=lambda armed: armed[0])

    @contextmanager
    def suspend_armed_actions(self) -> Iterator[None]:
        """Nothing that is armed for its next tick happens in what is done meanwhile."""
        armed = self.armed
        self.armed = []
        power_may_go = self.power_cut_armed
        try:
            yield
        finally:
            self.armed = armed
            self.power_cut_armed = power_may_go

    def pass_step(self, when: str, op: str, path: str, data: bytes) -> None:
        """A step is passed."""
        self.steps += 1
        if self.armed and self.steps >= self.armed[0][0]:
            _, action = self.armed.pop(0)
            action(when, op, path, data)

    def try_skip_steps(self, count: int) -> bool:
        """Pass so many steps at one go, unless something is armed to happen at one of them."""
        if self.armed and self.steps + count >= self.armed[0][0]:
            return False
        self.steps += count
        return True

    def kill_processes(self) -> None:
        """Every process of it is gone; what was not committed never happened."""
        self._process = None
        self.agents.clear()
        self._pending.clear()

    def lose_power(self) -> None:
        """Back to what had reached the disk for certain."""
        if self.durable_state is not None:
            self.restore_backup(self.durable_state)
        self.durable_state = None
        self.power_cut_scheduled = False
        self.clock.reboot()

    def read_item(self, item_id: str, audience: str) -> dict[str, Any]:
        """An item of its home as its author wrote it, opened if it is encrypted."""
        return read_plain_item(
            self.home, self.signer.seed, self.identity.network, item_id, audience
        )

    def create_backup(self, round_number: int) -> Backup:
        """The home as it is now."""
        return Backup(self.database.serialize_image(), self.processed.copy(), round_number)

    def restore_backup(self, backup: Backup) -> None:
        """The home as it was."""
        self.processed = backup.processed.copy()
        self.durable_state = backup if self.power_cut_scheduled else None
        self.attach_home(restore_home(backup.image))
        # What a process committed before it died has not been collected yet.
        self.last_own_row_id = min(self.last_own_row_id, self.newest_row_id(1))
        self.last_received_row_id = min(self.last_received_row_id, self.newest_row_id(0))

    def is_remote_address(self, address: str) -> bool:
        """Whether a full address is of another cluster."""
        return address.partition("@")[2] != self.identity.cluster

    def newest_row_id(self, own: int) -> int:
        """The row of the newest item in the home, mine (1) or others' (0)."""
        row = self.home.db.read_one(f"SELECT max(n) FROM item WHERE mine = {own:d}")
        return 0 if row is None or row[0] is None else int(row[0])

    def _wrap_handler(self, handler: Handler | None) -> Handler:
        def watched(received: Received, view: HandlerView) -> list[Effect]:
            effects = [] if handler is None else handler(received, view)
            # What another cluster published is in a relay, which is the item that is processed.
            is_message = received.audience != "all"
            if is_message or not self.is_remote_address(received.item.head.author):
                self._pending.append(received.item.id)
            return effects

        return watched

    def _roll_back_pending(self, mark: int) -> None:
        del self._pending[mark:]

    def _on_commit(self, durable: bool) -> None:
        pending = self._pending[:]
        self._pending.clear()
        for item in pending:
            self.processed[item] += 1
            if self.on_processed is not None:
                self.on_processed(self, item)
        if durable and (
            self.power_cut_scheduled or (self.power_cut_armed and self.running_processes)
        ):
            self.durable_state = self.create_backup(0)


__all__ = ["StepAction", "Backup", "Instance", "Killed", "ObservedSigner"]
