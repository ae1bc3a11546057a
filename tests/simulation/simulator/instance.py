"""One peer on a simulated machine, with its home, drive view, clock and key.

A process runs for one tick or command, or persists across ticks if the peer is a daemon. It passes
a *step* before and after each shared-folder call and each commit. An action can be *armed* for a
step, for example to kill the process there or to let another actor run first.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Literal

import orjson

from peer.home.config.settings import Settings
from peer.home.item_kinds import list_item_kinds
from peer.home.local_peer import HealthCheck, LocalPeer
from peer.home.storage import Home, state_keys
from peer.home.storage.database import ChangeStamp
from peer.home.storage.mail.blobs import MemoryBlobStore
from peer.home.storage.paths import Identity
from peer.home.tick_report import TickReport
from peer.service.tick.routing import HANDLERS, Handler, HandlerView, Received, combine_handlers
from peer.trust.governance.authorization import get_authorization
from soma_protocol.effect import Effect
from soma_protocol.messages import Item
from soma_protocol.signing import Signer
from tests.simulation.simulator.batching import BatchingView
from tests.simulation.simulator.drive import DriveView
from tests.simulation.simulator.machine import ObservedDatabase, VirtualClock, restore_home
from tests.simulation.simulator.parsing import HeartbeatLog, HeartbeatRecord
from tests.simulation.simulator.rng import SeededRng

StepAction = Callable[[str, str, str, bytes], None]
PauseCause = Literal["halted", "needs-repair", "not-admitted"]
NeighbourRow = tuple[str, str, int, str]  # (name, heartbeat epoch, heartbeat seq, state)


class ObservedSigner(Signer):
    """A signer that lets the simulator see everything that a peer signs, and its private key."""

    __slots__ = ("on_sign", "seed")

    def __init__(self, seed: bytes) -> None:
        super().__init__(seed)
        self.seed = seed
        self.on_sign: Callable[[bytes], None] | None = None

    def sign(self, message: bytes) -> bytes:
        """Pass a message to `on_sign`, then return its signature."""
        if self.on_sign is not None:
            self.on_sign(message)
        return super().sign(message)


@dataclass(slots=True)
class Backup:
    """A snapshot of a home: its database image and how often each item had been processed."""

    image: bytes
    processed: Counter[str]


@dataclass(slots=True, eq=False)
class Instance:
    """A simulated peer and the state of the machine that it runs on.

    Attributes:
        name: The short name, without the cluster.
        every_ms: The tick interval.
        is_daemon: Whether one process is reused across ticks.
        has_custom_handlers: Whether its agent has installed handlers that reply to everything.
        honest: Whether the peer only does what the real software does.
        reuses_name: Whether the name previously belonged to another peer.
        is_member: Whether the peer has joined and not left.
        remote_identities: The same machine's peers in other clusters, by cluster.
        slot: The number of tick slots so far.
        processed: How often each item's effects were committed in the current home.
        cloned_epochs: The epochs that existed in two homes, through a clone or a restored backup. A
            new epoch ends the consequences.
        checks: The peer's custom health checks.
        report: The report of the last tick, if it completed.
        pause_cause: Why that tick was paused, if an operator can do something about it.
        failure: "killed" or the exception name if the last operation failed.
        visible_heartbeats: The heartbeat files visible when the current operation started.
        genuine_heartbeats: Those among them that their owner really wrote.
        paused_slots: The consecutive slots in which the operator has seen the peer paused.
        repairs: The number of repairs during the quiet phase.
        steps: The steps passed in the current operation.
        expected_steps: An estimate of the steps in the next tick.
        running_processes: The number of nested operations in progress.
        armed: The (step, action) pairs for the next operation, in order.
        last_own_row_id: The newest own item that the ledger has collected.
        last_received_row_id: The newest received item that the ledger has collected.
        durable_state: The state that survives a power cut; tracked only while one is pending.
        power_cut_armed: Whether the power may fail during the next operation.
        power_cut_scheduled: Whether the power will fail at a later time.
    """

    name: str
    identity: Identity
    home: Home
    view: DriveView
    clock: VirtualClock
    signer: ObservedSigner
    entropy: SeededRng
    every_ms: int
    settings: Settings
    is_daemon: bool = False
    has_custom_handlers: bool = False
    honest: bool = True
    reuses_name: bool = False
    powered_on: bool = True
    is_member: bool = True
    remote_identities: dict[str, Instance] = field(default_factory=dict)
    slot: int = 0
    processed: Counter[str] = field(default_factory=Counter)
    cloned_epochs: set[str] = field(default_factory=set)
    blobs: MemoryBlobStore = field(default_factory=MemoryBlobStore)
    checks: dict[str, HealthCheck] = field(default_factory=dict)
    report: TickReport | None = None
    pause_cause: PauseCause | None = None
    failure: str | None = None
    visible_heartbeats: dict[str, bytes] = field(default_factory=dict)
    genuine_heartbeats: dict[str, HeartbeatRecord] = field(default_factory=dict)
    paused_slots: int = 0
    repairs: int = 0
    steps: int = 0
    expected_steps: int = 40
    running_processes: int = 0
    armed: list[tuple[int, StepAction]] = field(default_factory=list)
    last_own_row_id: int = 0
    last_received_row_id: int = 0
    on_handling: Callable[[Instance, Item], None] | None = None
    on_processed: Callable[[Instance, str], None] | None = None
    durable_state: Backup | None = None
    power_cut_armed: bool = False
    power_cut_scheduled: bool = False
    _process_states: dict[type, Any] = field(default_factory=dict)
    _process: LocalPeer | None = None
    _pending: list[str] = field(default_factory=list)
    _handlers: dict[str, Handler] = field(default_factory=dict)
    _neighbours: dict[str, NeighbourRow] = field(default_factory=dict)
    _table_stamps: dict[str, tuple[Home, ChangeStamp]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._handlers = {
            kind: self._wrap_handler(HANDLERS.get(kind)) for kind in list_item_kinds()
        }
        self.view.step = self.pass_step
        self.attach_home(self.home)

    def __getitem__[T](self, state_type: type[T]) -> T:
        """Return the state of an extension's process, which is lost when the peer is killed."""
        if state_type not in self._process_states:
            self._process_states[state_type] = state_type()
        state: T = self._process_states[state_type]
        return state

    @property
    def database(self) -> ObservedDatabase:
        """The in-memory database of the peer's current home."""
        assert isinstance(self.home.db, ObservedDatabase)
        return self.home.db

    @property
    def neighbours(self) -> dict[str, NeighbourRow]:
        """The last heartbeat that this peer accepted from each other peer, cached, by name."""
        if self.has_changed("neighbours", "neighbour"):
            rows = self.home.db.read("SELECT name, epoch, seq, state FROM neighbour")
            self._neighbours = {row[0]: row for row in rows}
        return self._neighbours

    def has_changed(self, observer: str, *tables: str) -> bool:
        """Return whether any of these home tables changed since `observer` last asked."""
        current = self.home, self.home.db.get_change_stamp(*tables)
        previous = self._table_stamps.get(observer)
        if previous is not None and previous[0] is current[0] and previous[1] == current[1]:
            return False
        self._table_stamps[observer] = current
        return True

    def add_custom_handler(self, handler: Handler) -> None:
        """Run a handler for every item kind, in addition to the built-in handlers."""
        self.has_custom_handlers = True
        for kind in list_item_kinds():
            builtin = HANDLERS.get(kind)
            self._handlers[kind] = self._wrap_handler(
                handler if builtin is None else combine_handlers(builtin, handler)
            )

    def snapshot_heartbeats(self, log: HeartbeatLog) -> None:
        """Record which heartbeats the peer can see as an operation starts, for later checks."""
        self.visible_heartbeats = self.view.peek_heartbeats()
        self.genuine_heartbeats = log.filter_genuine(self.visible_heartbeats)

    def release_snapshot(self) -> None:
        """Forget the recorded heartbeats after an operation."""
        self.visible_heartbeats = {}
        self.genuine_heartbeats = {}

    def attach_home(self, home: Home) -> None:
        """Switch the peer to another home, ending all its processes and agents."""
        self.home = home
        self.database.step = self.pass_step
        self.database.on_commit = self._on_commit
        self.database.on_rollback = self._pending.clear
        self.database.get_savepoint_mark = self._pending.__len__
        self.database.on_savepoint_rollback = self._roll_back_pending
        self._process = None
        self._process_states.clear()

    def get_local(self) -> LocalPeer:
        """Return the runtime state for the next operation; only a daemon reuses its old one."""
        if self._process is None or not self.is_daemon or self.running_processes > 1:
            local = self._create_local()
            if self.running_processes > 1:
                return local
            self._process = local
        for cluster, other in self.remote_identities.items():
            self._process.linked[cluster] = other._create_local()
        return self._process

    def _create_local(self) -> LocalPeer:
        return LocalPeer(
            identity=self.identity,
            home=self.home,
            raw_share=BatchingView(self.view) if self.view.drive.defers_writes else self.view,
            signer=self.signer,
            clock=self.clock,
            entropy=self.entropy,
            next_tick_ms=self.every_ms,
            handlers=self._handlers,
            cached_blobs=self.blobs,
            checks=self.checks,
            settings=self.settings,
        )

    def find_pause_cause(self) -> PauseCause | None:
        """Determine from the home why the tick that has just ended was paused, if it was."""
        if self.report is None or self.report.state != "paused":
            return None
        if self.report.required_action is None:
            return "halted" if get_authorization(self._create_local()).halts else None
        if self.home.state.get(state_keys.HAS_LEFT):
            return None
        if self.home.state.has(state_keys.PAUSE_REASON):
            return "needs-repair"
        is_admitted = get_authorization(self._create_local()).member is not None
        return None if is_admitted else "not-admitted"

    def begin_operation(self) -> None:
        """Start counting the steps at which a fault can occur, unless the operation is nested."""
        self.running_processes += 1
        if self.running_processes == 1:
            self.steps = 0
            self.view.interceptors.hidden_paths.clear()
            if self.power_cut_armed and not self.power_cut_scheduled:
                self.durable_state = self.create_backup()

    def end_operation(self) -> None:
        """Mark the end of a tick or send, and drop the scheduled faults that it did not reach."""
        self.running_processes -= 1
        if self.running_processes == 0:
            # Decay slowly, so that the estimate follows ticks and not the shorter sends between
            # them.
            self.expected_steps = max(self.steps, self.expected_steps * 3 // 4, 10)
            self.armed.clear()
            self.power_cut_armed = False
            if not self.power_cut_scheduled:
                self.durable_state = None

    def arm_action(self, step: int, action: StepAction) -> None:
        """Schedule a fault, such as a kill, for a given step of the peer's next operation.

        A step is a point just before or after a drive call or a database commit.
        """
        self.armed.append((step, action))
        self.armed.sort(key=lambda armed: armed[0])

    @contextmanager
    def suspend_armed_actions(self) -> Iterator[None]:
        """Keep the faults scheduled for the next tick from firing inside this context."""
        armed = self.armed
        self.armed = []
        power_cut_armed = self.power_cut_armed
        try:
            yield
        finally:
            self.armed = armed
            self.power_cut_armed = power_cut_armed

    def pass_step(self, phase: str, op: str, path: str, data: bytes) -> None:
        """Count one drive call or commit, and trigger the fault scheduled for it, if any.

        Args:
            phase: "before" or "after" a drive call, or "commit" or "committed".
            op: The name of the drive operation.
            path: The path in the shared folder.
            data: The content being written, if any.
        """
        self.steps += 1
        if self.armed and self.steps >= self.armed[0][0]:
            _, action = self.armed.pop(0)
            action(phase, op, path, data)

    def kill_processes(self) -> None:
        """End all simulated processes and agents of the peer, discarding uncommitted work."""
        self._process = None
        self._process_states.clear()
        self._pending.clear()

    def lose_power(self) -> None:
        """Roll the home back to its last durable commit and reboot the clock."""
        if self.durable_state is not None:
            self.restore_backup(self.durable_state)
        self.durable_state = None
        self.power_cut_scheduled = False
        self.clock.reboot()

    def read_item(self, item_id: str) -> dict[str, Any]:
        """Return a stored item as JSON, or an empty dict if it is missing."""
        row = self.home.db.read_one("SELECT data FROM item WHERE id = ?", item_id)
        return {} if row is None else dict(orjson.loads(row[0]))

    def create_backup(self) -> Backup:
        """Take a snapshot of the peer's home."""
        return Backup(self.database.serialize_image(), self.processed.copy())

    def restore_backup(self, backup: Backup) -> None:
        """Replace the peer's home with an earlier snapshot."""
        self.processed = backup.processed.copy()
        self.durable_state = backup if self.power_cut_scheduled else None
        self.attach_home(restore_home(backup.image))
        # Items committed just before a crash have not been collected yet, so only move backwards.
        self.last_own_row_id = min(self.last_own_row_id, self.newest_row_id(1))
        self.last_received_row_id = min(self.last_received_row_id, self.newest_row_id(0))

    def is_remote_address(self, address: str) -> bool:
        """Return whether a full address belongs to another cluster."""
        return address.partition("@")[2] != self.identity.cluster

    def newest_row_id(self, own: int) -> int:
        """Return the row id of the newest own (`own=1`) or received (`own=0`) item, or 0."""
        return self.home.db.read_int(f"SELECT max(row_id) FROM item WHERE is_local = {own:d}")

    def _wrap_handler(self, handler: Handler | None) -> Handler:
        """Wrap a handler so that each item it handles is counted when the transaction commits."""

        def record_and_handle(received: Received, view: HandlerView) -> list[Effect]:
            if self.on_handling is not None:
                self.on_handling(self, received.item)
            effects = [] if handler is None else handler(received, view)
            # A broadcast from another cluster arrives in a relay, which is the processed item.
            is_message = received.audience != "all"
            if is_message or not self.is_remote_address(received.item.head.author):
                self._pending.append(received.item.id)
            return effects

        return record_and_handle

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
            self.durable_state = self.create_backup()
