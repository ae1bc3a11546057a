"""One simulated network: true time, a drive, a steward, peers on machines, and who watches.

`World` does what happens: a peer ticks or writes, a machine dies, an operator mends. What happens
when is `run`; what goes wrong stands in `faults`, what must hold in `checkers`. Everything follows
from the plan: no clock, no chance and no order of the machine that runs the simulation gets in.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING

import orjson

from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.delivery.local_epochs import load_epoch_history, start_new_epoch
from peer.mail.attachments import AttachmentSource
from peer.mail.send import Sent, send_items
from peer.membership import join
from peer.simulation.drive import Drive
from peer.simulation.faulty_share import Killed
from peer.simulation.instance import Backup, Instance, ObservedSigner
from peer.simulation.ledger import ALL, Ledger
from peer.simulation.machine import ObservedDatabase, VirtualClock, restore_home
from peer.simulation.parsing import HeartbeatLog
from peer.simulation.results import InjectedFault, Violation
from peer.simulation.rng import SeededRng
from peer.simulation.steward import SimulatedSteward
from peer.storage import Home
from peer.storage.paths import Identity
from peer.tick.phases import run_tick
from soma_protocol.errors import HumanNeededError, NotFoundError, ShareError
from soma_protocol.messages import Body

if TYPE_CHECKING:
    from peer.simulation.checkers import Checker
    from peer.simulation.plan import Plan


SEED_RANGE = 2**53
LARGE_NETWORK_PEERS = 200  # from here on homes prepare statements anew: each one kept takes 7 KB


class InvariantViolation(BaseException):
    """A promise was not kept; the run ends here. No code under test may catch it."""

    def __init__(self, violation: Violation) -> None:
        super().__init__(violation.text)
        self.violation = violation


class World:
    """The state of a run, of one cluster. `twins` are second copies of an instance.

    Names of instances are bare; for a person, and in a plan, they are as `called` says. `linked`:
    the worlds of all other clusters of the run, by these.
    """

    def __init__(self, plan: Plan, cluster: str) -> None:
        self.plan = plan
        self.cluster = cluster
        self.linked: dict[str, World] = {}
        # Each cluster has a story of its own.
        alone = not plan.scenario.links
        self.seed = (
            plan.seed if alone else SeededRng(plan.seed, "cluster", cluster).randrange(SEED_RANGE)
        )
        self.every_ms = plan.scenario.every_ms
        self.now_ms = 0
        self.round = 0
        self.quiet = False
        self.ledger = Ledger()
        self.drive = Drive(lambda: self.now_ms, self.advance_time)
        self.instances: dict[str, Instance] = {}
        self.clones: dict[str, Instance] = {}
        self.checkers: Sequence[Checker] = ()
        self.injected_faults: list[InjectedFault] = []
        self.totals: Counter[str] = Counter()
        self.round_totals: Counter[str] = Counter()  # of this round
        self.reactions: dict[int, Counter[str]] = {}
        self.reaction_trackers: dict[Instance, ReactionTracker] = {}
        self.heartbeat_log = HeartbeatLog()
        self._events: list[tuple[int, int, Callable[[], object]]] = []
        self._undo: dict[int, Callable[[], object]] = {}
        self._event_count = 0
        self._trace = blake2b(digest_size=32)
        self._until_ms: int | None = None
        view = self.drive.mount("the steward", SeededRng(self.seed, "steward"))
        self.steward = SimulatedSteward(
            view, VirtualClock(self.true_ms), self.ledger, cluster, self.seed
        )

    # ---------------------------------------------------------------------------- time and chance

    def true_ms(self) -> int:
        """What time it is, in ms since the world began."""
        return self.now_ms

    def advance_time(self, ms: int) -> None:
        """Something takes this long."""
        self.now_ms += ms

    def make_rng(self, *labels: str | int) -> SeededRng:
        """The chance of these words in this run."""
        return SeededRng(self.seed, *labels)

    def schedule(self, delay_ms: int, action: Callable[[], object]) -> None:
        """Do something in a while; when the quiet phase begins it is called off."""
        self._event_count += 1
        heapq.heappush(self._events, (self.now_ms + delay_ms, self._event_count, action))

    def schedule_recovery(self, delay_ms: int, undo: Callable[[], object]) -> None:
        """What a strike began ends in a while, when the quiet phase begins at the latest.

        An `undo` that returns False could not be done yet; it is tried again.
        """
        self.schedule(delay_ms, partial(self._run_recovery, self._event_count + 1))
        self._undo[self._event_count] = undo
        self._until_ms = self.now_ms + delay_ms

    def reset_fault_end(self) -> None:
        """What begins now has no end yet."""
        self._until_ms = None

    def _run_recovery(self, number: int) -> None:
        undo = self._undo.pop(number, None)
        if undo is not None and undo() is False:
            known_epochs = self._until_ms
            self.schedule_recovery(self.every_ms // 2, undo)
            self._until_ms = known_epochs

    def next_event_ms(self) -> int | None:
        """When the next thing that was put off is due."""
        return self._events[0][0] if self._events else None

    def run_next_event(self) -> None:
        """Let time come to it, and do it."""
        at, _, do = heapq.heappop(self._events)
        self.now_ms = max(self.now_ms, at)
        do()

    def start_quiet_phase(self) -> None:
        """Faults are over: what they began ends, what they were about to do does not happen."""
        self.quiet = True
        self.injected_faults = [
            replace(one, until_ms=self.now_ms) if (one.until_ms or 0) > self.now_ms else one
            for one in self.injected_faults
        ]
        for view in self.drive.views.values():
            view.catch_up()
            view.interceptors.clear()
        for _ in range(3):  # a person may need what another one mends
            for number in sorted(self._undo):
                self._run_recovery(number)
        self._events.clear()

    # ---------------------------------------------------------------------------- who is there

    def display_name(self, name: str) -> str:
        """What a plan and an outcome call an instance: in several clusters by its address."""
        return f"{name}@{self.cluster}" if self.plan.scenario.links else name

    def create_instance(self, name: str, *labels: str | int, home: Home | None = None) -> Instance:
        """One more instance: a machine, a view, a key and a home, unless it takes over one."""
        chance = self.make_rng("instance", name, *labels)
        signer = ObservedSigner(chance.random_bytes(32))
        clock = VirtualClock(self.true_ms)
        identity = Identity(
            name=name,
            cluster=self.cluster,
            network=self.steward.network,
            share="memory",
            key=signer.key,
        )
        entropy = chance.fork("entropy")
        many = (
            max(len(self.instances), self.plan.peers or self.plan.scenario.peers[0])
            > LARGE_NETWORK_PEERS
        )
        if home is None:
            home = Home(ObservedDatabase(12) if many else ObservedDatabase())
            with home.transaction():
                home.state.begin_epoch(entropy.random_bytes)
        instance = Instance(
            name=name,
            identity=identity,
            home=home,
            view=self.drive.mount(" ".join([name, *map(str, labels)]), chance.fork("view")),
            clock=clock,
            signer=signer,
            entropy=entropy,
            every_ms=self.every_ms,
            is_daemon=chance.roll_permille(500),
            in_large_network=many,
        )
        self._attach_observers(instance)
        return instance

    def _attach_observers(self, instance: Instance) -> None:
        instance.on_processed = self._on_item_processed
        instance.view.on_write = lambda path, data: self._on_file_written(instance, path, data)
        instance.signer.on_sign = lambda message: self._on_signed(instance, message)
        self.reaction_trackers[instance] = ReactionTracker()

    def join_network(self, instance: Instance) -> bool:
        """Its card and its folders are put in the shared folder; whether the drive let it."""
        one = instance
        self.run_operation(
            one,
            "enter",
            lambda: join.register_peer(one.identity, one.home, one.view, one.signer, one.clock),
        )
        one.is_member |= one.failure is None
        return one.failure is None

    def start_clone(self, original: Instance) -> Instance:
        """A second machine with a copy of the home begins to run beside the first."""
        twin = Instance(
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
            processed=original.processed.copy(),
            cloned_epochs=original.cloned_epochs,
            blobs=original.blobs.copy(),
        )
        twin.last_own_row_id = original.last_own_row_id
        twin.last_received_row_id = original.last_received_row_id
        original.cloned_epochs.add(original.home.state.epoch)
        self._attach_observers(twin)
        self.clones[original.name] = twin
        return twin

    def stop_clone(self, name: str) -> None:
        """Somebody finds the second copy and switches it off; the first needs a new epoch."""
        twin = self.clones.pop(name, None)
        if twin is None:
            return
        self.drive.views.pop(twin.view.owner, None)
        original = self.instances[name]
        self.ledger.waive_lost_messages(name, self.list_own_item_ids(original))
        if twin.slot and original.is_member:
            self.repair(original)

    def list_own_item_ids(self, instance: Instance) -> list[str]:
        """The ids of what a home holds of its own messages."""
        return [row[0] for row in instance.home.db.read("SELECT id FROM item WHERE mine = 1")]

    def list_members(self) -> list[Instance]:
        """Whoever is a member now, honest or not, by name."""
        return [one for _, one in sorted(self.instances.items()) if one.is_member]

    def list_honest_members(self) -> list[Instance]:
        """The members who do what the software does, by name."""
        return [one for one in self.list_members() if one.honest]

    # ---------------------------------------------------------------------------- what they do

    def tick(self, instance: Instance) -> None:
        """One tick, whatever becomes of it."""
        instance.snapshot_heartbeats(self.heartbeat_log)
        for checker in self.checkers:
            checker.before_operation(instance, "tick")
        calls, read, written = self._read_io_counters(instance)
        instance.report = None
        instance.failure = None
        self.run_operation(
            instance, "tick", lambda: setattr(instance, "report", run_tick(instance.get_context()))
        )
        after = self._read_io_counters(instance)
        self.round_totals["ticks"] += 1
        self.round_totals["calls"] += after[0] - calls
        self.round_totals["read_bytes"] += after[1] - read
        self.round_totals["written_bytes"] += after[2] - written
        self.round_totals.update(summarize_report(instance.report))
        for word in self.reaction_trackers[instance].collect_new(instance):
            self.record_reaction(word)
        for checker in self.checkers:
            checker.after_operation(instance, "tick", after[0] - calls)
        instance.release_snapshot()
        self._until_ms = None  # of something that struck meanwhile

    def send_message(self, instance: Instance, to: Sequence[str], body: Body) -> None:
        """One `peer send`, in a process of its own."""
        instance.snapshot_heartbeats(self.heartbeat_log)
        for checker in self.checkers:
            checker.before_operation(instance, "send")
        chance = self.make_rng("parcel", instance.name, self.now_ms)
        # What is encrypted for the former holder of a name is of no use to the next one.
        may_encrypt = not any(one.reuses_name for one in self.instances.values() if one.name in to)
        self.run_operation(
            instance,
            "send",
            lambda: send_with_random_options(instance.get_context(), to, body, chance, may_encrypt),
        )
        self.round_totals["sends"] += 1
        for checker in self.checkers:
            checker.after_operation(instance, "send", 0)
        instance.release_snapshot()

    def _read_io_counters(self, instance: Instance) -> tuple[int, int, int]:
        view = instance.view
        return view.calls, view.read_bytes, view.written_bytes

    def run_operation(self, instance: Instance, operation: str, act: Callable[[], object]) -> None:
        """What a process of it does, whatever becomes of it."""
        instance.begin_operation()
        instance.failure = None
        try:
            act()
        except Killed:
            instance.kill_processes()
            instance.failure = "killed"
            self.round_totals["killed"] += 1
        except ShareError as error:
            instance.failure = type(error).__name__
        except Exception as error:
            if operation == "tick" or not isinstance(error, HumanNeededError | NotFoundError):
                # What others wrote, or a drive did, must not raise out of a tick or a send.
                found = self.make_violation(
                    "crash", instance.name, describe_exception(error, operation)
                )
                raise InvariantViolation(found) from error
            instance.failure = type(error).__name__
        finally:
            instance.end_operation()
        report = instance.report
        if instance.failure not in (None, "killed"):
            self.record_reaction(f"ended with {instance.failure}")
        self.add_to_digest(
            orjson.dumps(
                (operation, instance.name, instance.failure, report and report.to_stored_json())
            )
        )
        self._collect_new_items(instance)

    def repair(self, instance: Instance) -> None:
        """Its operator runs `peer repair`."""

        def begin() -> None:
            lives = load_epoch_history(instance.view, instance.identity)
            start_new_epoch(instance.home, lives, instance.clock, instance.entropy)

        self.run_operation(instance, "repair", begin)
        if instance.failure is not None:  # tried again when it says so again
            return
        instance.kill_processes()
        instance.paused_slots = 0
        instance.repairs += self.quiet
        self.totals["repairs"] += 1
        self.record_reaction("repaired")

    def restore_backup(self, instance: Instance, backup: Backup) -> None:
        """Its home is restored from a backup; what only the later one held is lost."""
        instance.kill_processes()
        instance.cloned_epochs.add(instance.home.state.epoch)
        instance.restore_backup(backup)
        instance.cloned_epochs.add(instance.home.state.epoch)
        self.ledger.waive_lost_messages(instance.name, self.list_own_item_ids(instance))

    def lose_power(self, instance: Instance) -> None:
        """A machine goes dark: what was not durable is lost with it.

        What somebody sent was durable, so it stays promised; an answer that was not is made anew.
        """
        instance.lose_power()
        self.ledger.waive_lost_messages(
            instance.name, self.list_own_item_ids(instance), automatic=True
        )

    def make_hostile(self, instance: Instance) -> None:
        """An instance turns hostile: nothing is promised any more about its messages, or to it."""
        instance.honest = False
        self.ledger.waive_lost_messages(instance.name, ())
        self.ledger.waive_messages_to(instance.name)

    # ---------------------------------------------------------------------------- who watches

    def make_violation(self, checker: str, peer_name: str, text: str) -> Violation:
        """What a checker found, at this moment."""
        return Violation(
            checker, self.now_ms, self.round, peer_name and self.display_name(peer_name), text
        )

    def record_reaction(self, reaction: str) -> None:
        """Something that a peer or a person did because something was wrong."""
        self.reactions.setdefault(self.round, Counter())[reaction] += 1

    def record_fault(self, key: str, fault: str, peer_name: str, text: str) -> None:
        """A fault happened."""
        strike = InjectedFault(
            key, fault, self.round, self.now_ms, self.display_name(peer_name), text, self._until_ms
        )
        self.injected_faults.append(strike)
        self._until_ms = None
        self.add_to_digest(f"{key} {text}".encode())

    def add_to_digest(self, data: bytes) -> None:
        """One more thing that happened, for the digest."""
        self._trace.update(b"%d %d " % (self.now_ms, len(data)))
        self._trace.update(data)

    def digest(self) -> str:
        """Of all that happened so far, and of what every home holds now."""
        trace = self._trace.copy()
        for name, instance in sorted(self.instances.items()):
            rows = instance.home.db.read("SELECT id, state, seq, place FROM item ORDER BY n")
            trace.update(f"{name} {rows}".encode())
        return trace.hexdigest()

    def _on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        self.add_to_digest(path.encode())
        self.add_to_digest(data)
        self.heartbeat_log.record_write(instance.name, path, data, self.now_ms)
        for checker in self.checkers:
            checker.on_file_written(instance, path, data)

    def _on_signed(self, instance: Instance, message: bytes) -> None:
        for checker in self.checkers:
            checker.on_signed(instance, message)

    def _on_item_processed(self, instance: Instance, item_id: str) -> None:
        self.ledger.record_processed(instance.name, item_id, self.round)
        for checker in self.checkers:
            checker.on_item_processed(instance, item_id)

    def _collect_new_items(self, instance: Instance) -> None:
        """What is new in its home: its own messages are promised, others' were received."""
        if self.linked:
            self._collect_relays(instance)
        items = self.ledger.collect_new_items(instance, self.list_members, self.round)
        for checker in self.checkers if items else ():
            checker.on_items_received(instance, items)

    def _collect_relays(self, instance: Instance) -> None:
        """What is in a relay has its effects, and no handler sees the relay itself."""
        rows = instance.home.db.read(
            "SELECT id FROM item WHERE kind = 'relay' AND mine = 0 AND state = 'processed'"
        )
        for id_ in sorted({row[0] for row in rows} - instance.processed.keys()):
            instance.processed[id_] += 1
            self._on_item_processed(instance, id_)


def summarize_report(report: TickReport | None) -> Counter[str]:
    """The numbers of a report; None is a tick that ended without one."""
    if report is None:
        return Counter(failed=1)
    return Counter(
        problems=len(report.problems),
        quarantined=report.quarantined,
        paused=int(report.state == "paused"),
    )


@dataclass(slots=True)
class ReactionTracker:
    """What an instance's home is known to have told so far, so that only news counts."""

    last_quarantine_row_id: int = 0
    notices: set[str] = field(default_factory=set)

    def collect_new(self, instance: Instance) -> list[str]:
        """What it tells since it was last asked."""
        report = instance.report
        if report is None:
            return []
        words = ["paused"] if report.state == "paused" else []
        if report.quarantined:
            rows = instance.home.db.read(
                "SELECT n, rule FROM quarantine WHERE n > ? ORDER BY n", self.last_quarantine_row_id
            )
            words += [f"quarantined {rule}" for _, rule in rows]
            self.last_quarantine_row_id = max([self.last_quarantine_row_id, *(n for n, _ in rows)])
        if not instance.has_changed("told", "concern"):
            return words
        keys = instance.home.db.read("SELECT key FROM concern WHERE resolved IS NULL ORDER BY key")
        concerns = {row[0] for row in keys}
        opened = [key.partition(":")[0] for key in sorted(concerns - self.notices)]
        self.notices = concerns
        # An agent's alert opens a concern, too; no fault does that.
        return words + [f"concern {word}" for word in opened if word != "item"]


def describe_exception(error: Exception, operation: str) -> str:
    """What an error that came out of a tick or a send says, and where it came from."""
    trace = error.__traceback__
    where = ""
    while trace is not None:
        code = trace.tb_frame.f_code
        where = f"{code.co_name} line {trace.tb_lineno}"
        trace = trace.tb_next
    return f"{operation} raised {type(error).__name__}: {error} (in {where})"


ATTACHMENT_PERMILLE = 60
ENCRYPTION_PERMILLE = 60
_MAX_ATTACHMENT_BYTES = 600


def send_with_random_options(
    peer: Context, to: Sequence[str], body: Body, rng: SeededRng, may_encrypt: bool
) -> Sent:
    """One `peer send`, with whatever goes along."""
    encrypt = rng.roll_permille(ENCRYPTION_PERMILLE) and may_encrypt and ALL not in to
    encrypt = encrypt and not any("@" in name for name in to)  # whose keys may not be known yet
    files = []
    if rng.roll_permille(ATTACHMENT_PERMILLE):
        data = rng.random_bytes(1 + rng.randrange(_MAX_ATTACHMENT_BYTES))
        files.append(AttachmentSource("notes.txt", lambda: [data]))
    return send_items(peer, to, [body], files=files, encrypt=encrypt)
