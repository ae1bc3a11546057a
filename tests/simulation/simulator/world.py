"""One simulated cluster: its time, drive, steward, peers and checkers.

`World` carries out events such as ticks, sends, crashes and repairs. `run` decides when they
happen, `faults` defines the failures and `checkers` defines the invariants. Everything is derived
from the plan; the host's clock, randomness and hash order have no influence.
"""

from __future__ import annotations

import heapq
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from copy import deepcopy
from functools import partial
from hashlib import blake2b
from typing import Any

import orjson

from peer.bus.delivery.local_epochs import load_epoch_history, start_new_epoch
from peer.bus.mail.attachments import AttachmentSource
from peer.bus.mail.send import send_items
from peer.home.config.settings import Settings
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.storage.paths import Identity
from peer.membership import join
from peer.service.tick.phases import run_tick
from soma_protocol.errors import HumanNeededError, NotFoundError, ShareError
from soma_protocol.messages import Body, Item
from tests.simulation.simulator.drive import Drive, Killed
from tests.simulation.simulator.escrow import KeyEscrow
from tests.simulation.simulator.instance import Backup, Instance, ObservedSigner
from tests.simulation.simulator.ledger import PRIVATE_TEXT, Ledger
from tests.simulation.simulator.machine import ObservedDatabase, VirtualClock, restore_home
from tests.simulation.simulator.observer import Observer
from tests.simulation.simulator.parsing import ADMISSION, HeartbeatLog, parse_signed_message
from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.results import InjectedFault, Violation
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.simulator.steward import SimulatedSteward

SEED_RANGE = 2**53
ATTACHMENT_PERMILLE = 60
MAX_ATTACHMENT_BYTES = 600


class InvariantViolation(BaseException):
    """Ends a run when a check fails; a `BaseException`, so code under test cannot catch it."""

    def __init__(self, violation: Violation) -> None:
        super().__init__(violation.text)
        self.violation = violation


class World:
    """The complete state of one simulated cluster during a run.

    Attributes:
        linked: The worlds of the run's other clusters, by cluster name.
        latest_subjects: The subject of each peer's latest planned insight, by name.
        every_ms: The length of a round.
        now_ms: The true time since the start of the run.
        quiet: Whether the fault-free quiet phase has started.
        instances: The peers by short name. Plans and results use `display_name` instead.
        clones: The running second copies of peers, by short name.
        joiners: The signed request of each invited peer that is not in `instances`.
        totals: Event counts for the whole run.
        settings: The settings of every peer.
        user_name: The peer on which a simulated user depends, if any. Faults never replace it.
        after_restore: Called once a peer's home has been restored from a backup.
        after_item: Called once a peer has processed an item and the checkers have seen that.
    """

    def __init__(self, plan: Plan, cluster: str) -> None:
        self.plan = plan
        self.cluster = cluster
        self.linked: dict[str, World] = {}
        # Each linked cluster derives its own seed.
        is_single_cluster = not plan.scenario.links
        self.seed = (
            plan.seed
            if is_single_cluster
            else SeededRng(plan.seed, "cluster", cluster).randrange(SEED_RANGE)
        )
        self.every_ms = plan.scenario.every_ms
        self.now_ms = 0
        self.latest_subjects: dict[str, str] = {}
        self.round = 0
        self.quiet = False
        self.ledger = Ledger()
        self.drive = Drive(lambda: self.now_ms, self.advance_time)
        self.drive.defers_writes = plan.scenario.drive == "git"
        self.instances: dict[str, Instance] = {}
        self.clones: dict[str, Instance] = {}
        self.joiners: dict[Instance, bytes] = {}
        self.checkers: Sequence[Observer] = ()
        self.injected_faults: list[InjectedFault] = []
        self.totals: Counter[str] = Counter()
        self.heartbeat_log = HeartbeatLog()
        self.settings = Settings()
        self.user_name = ""
        self.after_restore: Callable[[Instance], None] | None = None
        self.after_item: Callable[[Instance], None] | None = None
        self._states: dict[type, Any] = {}
        self._events: list[tuple[int, int, Callable[[], object]]] = []
        self._undo: dict[int, Callable[[], object]] = {}
        self._event_count = 0
        self._trace = blake2b(digest_size=32)
        view = self.drive.mount("the steward", SeededRng(self.seed, "steward"))
        encrypted = plan.scenario.encrypted
        self.steward = SimulatedSteward(
            view, VirtualClock(self.true_ms), self.ledger, cluster, self.seed, encrypted=encrypted
        )
        self.escrow = KeyEscrow(self.steward.signing, self.ledger, is_encrypted=encrypted)

    def __getitem__[T](self, state_type: type[T]) -> T:
        """Return an extension's state in this world, which is created on first access."""
        if state_type not in self._states:
            self._states[state_type] = state_type()
        state: T = self._states[state_type]
        return state

    # ---------------------------------------------------------------------------- time and events

    def true_ms(self) -> int:
        """Return the true simulated time in milliseconds since the start of the run."""
        return self.now_ms

    def advance_time(self, duration_ms: int) -> None:
        """Advance the simulated time by the duration of an operation."""
        self.now_ms += duration_ms

    def make_rng(self, *labels: str | int) -> SeededRng:
        """Return a random generator derived from this world's seed and the given labels."""
        return SeededRng(self.seed, *labels)

    def schedule(self, delay_ms: int, action: Callable[[], object]) -> None:
        """Run an action after a simulated delay, unless the final fault-free phase starts first."""
        self._event_count += 1
        heapq.heappush(self._events, (self.now_ms + delay_ms, self._event_count, action))

    def schedule_recovery(self, delay_ms: int, undo: Callable[[], object]) -> None:
        """Schedule the end of a fault after a delay, or when the fault-free phase starts.

        If `undo` returns False, it is retried half a round later.
        """
        self.schedule(delay_ms, partial(self._run_recovery, self._event_count + 1))
        self._undo[self._event_count] = undo

    def _run_recovery(self, event_id: int) -> None:
        undo = self._undo.pop(event_id, None)
        if undo is not None and undo() is False:
            self.schedule_recovery(self.every_ms // 2, undo)

    def next_event_ms(self) -> int | None:
        """Return the simulated time of the next scheduled event, or None if there is none."""
        return self._events[0][0] if self._events else None

    def run_next_event(self) -> None:
        """Advance the simulated time to the next scheduled event and run it."""
        due_ms, _, action = heapq.heappop(self._events)
        self.now_ms = max(self.now_ms, due_ms)
        action()

    def start_quiet_phase(self) -> None:
        """End all active faults and cancel the scheduled events, so the network can converge."""
        self.quiet = True
        for view in self.drive.views.values():
            view.catch_up()
            view.interceptors.clear()
        for _ in range(3):  # One recovery may depend on another.
            for event_id in sorted(self._undo):
                self._run_recovery(event_id)
        self._events.clear()

    # ---------------------------------------------------------------------------- membership

    def display_name(self, name: str) -> str:
        """Return a peer's name in plans and results: its address if there are several clusters."""
        return f"{name}@{self.cluster}" if self.plan.scenario.links else name

    def create_instance(self, name: str, *labels: str | int) -> Instance:
        """Create a simulated peer with its own key, clock, drive view and home.

        Args:
            name: The peer's short name.
            *labels: Additional RNG labels, which give a reused name a different key.
        """
        rng = self.make_rng("instance", name, *labels)
        signer = ObservedSigner(rng.random_bytes(32))
        self.escrow.deposit(name, signer)
        clock = VirtualClock(self.true_ms)
        identity = Identity(
            name=name,
            cluster=self.cluster,
            network=self.steward.network,
            share="memory",
            key=signer.key,
        )
        entropy = rng.fork("entropy")
        home = Home(ObservedDatabase())
        with home.transaction():
            home.state.begin_epoch(entropy.random_bytes)
        instance = Instance(
            name=name,
            identity=identity,
            home=home,
            view=self.drive.mount(" ".join([name, *map(str, labels)]), rng.fork("view")),
            clock=clock,
            signer=signer,
            entropy=entropy,
            every_ms=self.every_ms,
            settings=self.settings,
            is_daemon=rng.roll_permille(500),
        )
        self._attach_observers(instance)
        return instance

    def _attach_observers(self, instance: Instance) -> None:
        instance.on_handling = self._on_item_handling
        instance.on_processed = self._on_item_processed
        instance.view.on_write = lambda path, data: self._on_file_written(instance, path, data)
        instance.signer.on_sign = lambda message: self._on_signed(instance, message)

    def join_network(self, instance: Instance) -> bool:
        """Write a peer's request to join and its folders to the drive; return False on failure."""

        def register() -> None:
            join.register_peer(
                instance.identity, instance.home, instance.view, instance.signer, instance.clock
            )

        self.run_operation(instance, "enter", register)
        instance.is_member |= instance.failure is None
        return instance.failure is None

    def start_clone(self, original: Instance) -> Instance:
        """Start a second machine with a copy of a peer's home and key."""
        clone = Instance(
            name=original.name,
            identity=original.identity,
            home=restore_home(original.database.serialize_image()),
            view=self.drive.mount(
                f"{original.name} twin {self.round}",
                self.make_rng("twin", original.name, self.round),
            ),
            clock=VirtualClock(self.true_ms),
            signer=ObservedSigner(original.signer.seed),
            entropy=self.make_rng("twin entropy", original.name, self.round),
            every_ms=self.every_ms,
            settings=self.settings,
            has_custom_handlers=original.has_custom_handlers,  # The home holds their replies.
            processed=original.processed.copy(),
            cloned_epochs=original.cloned_epochs,
            blobs=deepcopy(original.blobs),
        )
        clone.last_own_row_id = original.last_own_row_id
        clone.last_received_row_id = original.last_received_row_id
        original.cloned_epochs.add(original.home.state.epoch)
        self._attach_observers(clone)
        self.clones[original.name] = clone
        return clone

    def stop_clone(self, name: str) -> None:
        """Shut down the second machine running a copy of a peer, if any; repair the original."""
        clone = self.clones.pop(name, None)
        if clone is None:
            return
        self.drive.views.pop(clone.view.owner, None)
        original = self.instances[name]
        self.ledger.waive_lost_messages(name, self.list_own_item_ids(original))
        if clone.slot and original.is_member:
            self.repair(original)

    def retire(self, instance: Instance) -> None:
        """Switch off a peer for good, because its key is no longer valid."""
        instance.kill_processes()
        instance.powered_on = instance.is_member = False
        self.stop_clone(instance.name)

    def encrypt(self, path: str, content: bytes) -> bytes:
        """Return a file that the current readers of a path can decrypt."""
        keys = {name: instance.signer.key for name, instance in self.instances.items()}
        return self.escrow.encrypt(path, content, keys)

    def list_own_item_ids(self, instance: Instance) -> list[str]:
        """Return the ids of the items that a peer wrote and still has in its home."""
        return [row[0] for row in instance.home.db.read("SELECT id FROM item WHERE is_local = 1")]

    def list_members(self) -> list[Instance]:
        """Return all current members, including hostile ones, sorted by name."""
        return [member for _, member in sorted(self.instances.items()) if member.is_member]

    def list_live_members(self) -> list[Instance]:
        """Return the honest members whose machines are on, sorted by name."""
        return [member for member in self.list_honest_members() if member.powered_on]

    def list_honest_members(self) -> list[Instance]:
        """Return the current members that are not hostile, sorted by name."""
        return [member for member in self.list_members() if member.honest]

    # ---------------------------------------------------------------------------- operations

    def tick(self, instance: Instance, *, is_alone: bool = False) -> None:
        """Run one tick of a peer while the checkers watch.

        A bridge's other identities tick with it, unless `is_alone` is set.
        """
        calls = instance.view.calls

        def tick_linked(local: LocalPeer) -> None:
            nonlocal calls
            world = self.linked[local.identity.cluster]
            other = instance.remote_identities[local.identity.cluster]
            is_current = world.instances.get(other.name) is other and other.is_member
            if is_current and other.powered_on and not other.running_processes:
                calls_before = instance.view.calls
                world.tick(other, is_alone=True)
                calls += instance.view.calls - calls_before  # The other tick checked for halts.

        def run() -> None:
            local = instance.get_local()
            instance.report = run_tick(local, tick_linked=None if is_alone else tick_linked)
            self.totals["paused"] += instance.report.state == "paused"

        instance.snapshot_heartbeats(self.heartbeat_log)
        for checker in self.checkers:
            checker.before_operation(instance, "tick")
        instance.report = None
        instance.failure = None
        self.run_operation(instance, "tick", run)
        instance.pause_cause = instance.find_pause_cause()
        for checker in self.checkers:
            checker.after_operation(instance, "tick", instance.view.calls - calls)
        instance.release_snapshot()

    def send_message(self, instance: Instance, to: Sequence[str], body: Body) -> None:
        """Simulate `peer send` in a separate process, under observation by the checkers.

        Args:
            instance: The sending peer.
            to: The recipients' names or addresses, or "all". Bridges are left out, because they
                read no messages.
            body: The content of the message.
        """
        if not (to := [address for address in to if not self._is_bridge(address)]):
            return
        rng = self.make_rng("parcel", instance.name, self.now_ms)
        files = []
        if rng.roll_permille(ATTACHMENT_PERMILLE):
            data = PRIVATE_TEXT.encode() + rng.random_bytes(1 + rng.randrange(MAX_ATTACHMENT_BYTES))
            files.append(AttachmentSource("notes.txt", lambda: [data]))

        def send() -> None:
            sent = send_items(instance.get_local(), to, [body], files=files)
            for checker in self.checkers:
                checker.on_sent(instance, sent)

        self.run_observed(instance, "send", send)

    def _is_bridge(self, address: str) -> bool:
        name, _, cluster = address.partition("@")
        return name in self.plan.scenario.list_bridges(cluster or self.cluster)

    def run_observed(
        self, instance: Instance, operation: str, action: Callable[[], object]
    ) -> None:
        """Do the same as `run_operation`, under observation by the checkers."""
        instance.snapshot_heartbeats(self.heartbeat_log)
        for checker in self.checkers:
            checker.before_operation(instance, operation)
        self.run_operation(instance, operation, action)
        for checker in self.checkers:
            checker.after_operation(instance, operation, 0)
        instance.release_snapshot()

    def run_operation(
        self, instance: Instance, operation: str, action: Callable[[], object]
    ) -> None:
        """Run an action as a process of a peer, recording expected failures in `instance.failure`.

        Args:
            instance: The peer concerned.
            operation: The name of the operation, such as "tick" or "send".
            action: The code to run.

        Raises:
            InvariantViolation: The action raised an unexpected exception.
        """
        instance.begin_operation()
        instance.failure = None
        try:
            action()
        except Killed:
            instance.kill_processes()
            instance.failure = "killed"
        except ShareError as error:
            instance.failure = type(error).__name__
        except Exception as error:
            if operation == "tick" or not isinstance(error, HumanNeededError | NotFoundError):
                # Neither hostile input nor a drive fault may cause an unhandled exception.
                frame = traceback.extract_tb(error.__traceback__)[-1]
                text = f"{operation} raised {error!r} in {frame.name}, line {frame.lineno}"
                violation = self.make_violation("crash", instance.name, text)
                raise InvariantViolation(violation) from error
            instance.failure = type(error).__name__
        finally:
            instance.end_operation()
        report = instance.report
        if instance.failure is not None:
            self.totals[instance.failure] += 1
        self.add_to_digest(
            orjson.dumps(
                (operation, instance.name, instance.failure, report and report.to_stored_json())
            )
        )
        self._collect_new_items(instance)

    def repair(self, instance: Instance) -> None:
        """Simulate `peer member repair`, which lets a cloned or restored peer safely send again.

        The peer starts a new epoch (an id for this copy of its database), so no number is reused.
        """

        def start_epoch() -> None:
            history = load_epoch_history(instance.view, instance.identity)
            start_new_epoch(instance.home, history, instance.clock, instance.entropy)

        self.run_operation(instance, "repair", start_epoch)
        if instance.failure is not None:  # The operator retries when the peer asks again.
            return
        instance.kill_processes()
        instance.paused_slots = 0
        instance.repairs += self.quiet

    def restore_backup(self, instance: Instance, backup: Backup) -> None:
        """Restore a peer's home from a backup; messages that it loses need not be delivered."""
        instance.kill_processes()
        instance.cloned_epochs.add(instance.home.state.epoch)
        instance.restore_backup(backup)
        if self.after_restore is not None:
            self.after_restore(instance)
        instance.cloned_epochs.add(instance.home.state.epoch)
        self.ledger.waive_lost_messages(instance.name, self.list_own_item_ids(instance))

    def lose_power(self, instance: Instance) -> None:
        """Cut a machine's power, losing every commit that was not durable.

        User messages are durable, so their delivery stays guaranteed. Lost automatic replies are
        waived, because the peer generates them again.
        """
        instance.lose_power()
        self.ledger.waive_lost_messages(
            instance.name, self.list_own_item_ids(instance), automatic=True
        )

    def make_hostile(self, instance: Instance) -> None:
        """Mark a peer as an attacker, whose sent and incoming messages need not be delivered."""
        instance.honest = False
        self.ledger.waive_lost_messages(instance.name, ())
        self.ledger.waive_messages_to(instance.name)

    # ---------------------------------------------------------------------------- observation

    def make_violation(self, checker: str, peer_name: str, text: str) -> Violation:
        """Build a violation record for the current time and round.

        Args:
            checker: The name of the checker.
            peer_name: The short name of the affected peer, or "".
            text: A description of the violation.
        """
        return Violation(
            checker, self.now_ms, self.round, peer_name and self.display_name(peer_name), text
        )

    def record_fault(self, key: str, fault: str, peer_name: str, text: str) -> None:
        """Record an injected fault in the results and the run digest.

        Args:
            key: The "peer:round:fault" key.
            fault: The name of the fault.
            peer_name: The short name of the peer in whose slot it was injected.
            text: A description of the details.
        """
        injected = InjectedFault(
            key, fault, self.round, self.now_ms, self.display_name(peer_name), text
        )
        self.injected_faults.append(injected)
        self.add_to_digest(f"{key} {text}".encode())

    def add_to_digest(self, data: bytes) -> None:
        """Add an event and the current time to the hash that shows if two runs are identical."""
        self._trace.update(b"%d %d " % (self.now_ms, len(data)))
        self._trace.update(data)

    def digest(self) -> str:
        """Return a hex hash of all events so far and of the items now in every home."""
        trace = self._trace.copy()
        for name, instance in sorted(self.instances.items()):
            rows = instance.home.db.read(
                "SELECT id, state, seq, position FROM item ORDER BY row_id"
            )
            trace.update(f"{name} {rows}".encode())
        return trace.hexdigest()

    def _on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        self.add_to_digest(path.encode())
        self.add_to_digest(data)
        self.heartbeat_log.record_write(instance.name, path, data, self.now_ms)
        for checker in self.checkers:
            checker.on_raw_write(instance, path, data)
        content = self.escrow.decrypt(path, data) or b""
        for checker in self.checkers:
            checker.on_file_written(instance, path, content)

    def _on_signed(self, instance: Instance, message: bytes) -> None:
        if (payload := parse_signed_message(message)) is None:
            return
        if payload.type == ADMISSION:
            self.ledger.admissions.append(payload.body)
        for checker in self.checkers:
            checker.on_signed(instance, payload)

    def _on_item_handling(self, instance: Instance, item: Item) -> None:
        for checker in self.checkers:
            checker.before_item(instance, item)

    def _on_item_processed(self, instance: Instance, item_id: str) -> None:
        for checker in self.checkers:
            checker.on_item_processed(instance, item_id)
        if self.after_item is not None:
            self.after_item(instance)

    def _collect_new_items(self, instance: Instance) -> None:
        """Add a home's new messages to the ledger and show its received items to the checkers."""
        if self.linked:
            self._collect_relays(instance)
        items = self.ledger.collect_new_items(instance, self.round)
        for checker in self.checkers if items else ():
            checker.on_items_received(instance, items)

    def _collect_relays(self, instance: Instance) -> None:
        """Count processed relays, which no handler sees because only their content has effects."""
        rows = instance.home.db.read(
            "SELECT id FROM item WHERE kind = 'relay' AND is_local = 0 AND state = 'processed'"
        )
        for item_id in sorted({row[0] for row in rows} - instance.processed.keys()):
            instance.processed[item_id] += 1
            self._on_item_processed(instance, item_id)
