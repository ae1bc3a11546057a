"""Checkers for failure detection and health alerts."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from peer.home.agent_facts import is_agent_home
from peer.home.storage import Home
from soma_protocol import canonical
from soma_protocol.health_issues import MAX_ALERTS
from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.parsing import HeartbeatRecord
from tests.simulation.simulator.world import World

LIVE_INTERVALS = 2
GRACE_TICKS = 3
UNRESPONSIVE_STATES = ("suspect", "dead")


def _is_in_roster(observer: Instance, other: Instance) -> bool:
    roster = observer.home.db.read_one(
        "SELECT data FROM document WHERE type = 'soma/roster/1' ORDER BY number DESC LIMIT 1"
    )
    return roster is not None and other.signer.key.encode() in roster[0]


class _Observer:
    """The liveness states in one home and the heartbeats that its peer could see.

    Attributes:
        ticks_since_mass_failure: For each peer that became unresponsive together with most others,
            the ticks since then.
        visible: The genuine heartbeats that were visible at the start of this tick.
        newest: The newest heartbeat seen so far from each peer.
        unseen_ticks: For each peer, the scans since its last new heartbeat.
    """

    def __init__(self, home: Home) -> None:
        self.home = home
        self.states: dict[str, str] = {}
        self.ticks_since_mass_failure: dict[str, int] = {}
        self.visible: dict[str, HeartbeatRecord] = {}
        self.newest: dict[str, HeartbeatRecord] = {}
        self.unseen_ticks: dict[str, int] = {}
        self.last_scan: object = None


class FalseDeathChecker(Checker):
    """Check that no live peer is declared dead, even by an observer that is partitioned.

    A peer is live if the observer could see a genuine heartbeat that is no older, in true time,
    than twice its announced interval. The failure detector's threshold is 2.4 intervals.

    If more than half of four or more neighbours become suspect or dead in one tick, the observer
    must declare none of them dead in that tick or the next two. A neighbour without a new heartbeat
    for four ticks is exempt, because the observer has already waited. So is one that was shown as
    halted, because it may have stopped at any earlier time.

    Only ticks that scanned heartbeats count, and files hidden by a drive fault are not visible. A
    heartbeat of an epoch that existed in two homes proves nothing, because the other home may have
    ended that epoch.
    """

    name = "false-death"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._observers: dict[Instance, _Observer] = {}

    def before_operation(self, instance: Instance, operation: str) -> None:
        """Record which genuine heartbeats the peer can see as its tick starts."""
        if operation != "tick" or not instance.honest:
            return
        observer = self._observers.get(instance)
        if observer is None or observer.home is not instance.home:
            previous = observer
            observer = _Observer(instance.home)
            # Restoring a backup does not undo the scans that were already made.
            if previous is not None:
                observer.newest = previous.newest
                observer.unseen_ticks = previous.unseen_ticks
            self._observers[instance] = observer
            observer.states = self._read_states(instance)
            observer.last_scan = self._read_last_scan(instance)
        observer.visible = instance.genuine_heartbeats

    def _update_heartbeats(self, instance: Instance, observer: _Observer, *, scanned: bool) -> None:
        """Record new heartbeats and, after a scan, count the ticks without one for each peer."""
        visible = observer.visible
        newest = observer.newest
        for name in self.world.instances:
            if name == instance.name:
                continue
            heartbeat = visible.get(name)
            last = newest.get(name)
            is_new = False
            if heartbeat is not None and heartbeat is not last:
                is_new = last is None or last.epoch != heartbeat.epoch or last.seq < heartbeat.seq
                if is_new:
                    newest[name] = heartbeat
            if not scanned:
                continue
            if is_new and not (self._was_heartbeat_hidden(instance, name)):
                observer.unseen_ticks[name] = 0
            else:  # A missing or replayed heartbeat is not new.
                observer.unseen_ticks[name] = observer.unseen_ticks.get(name, 0) + 1

    def _was_heartbeat_hidden(self, instance: Instance, name: str) -> bool:
        return instance.view.interceptors.was_hidden(f"peers/{name}/heartbeat.json")

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Fail if the tick declared a live neighbour dead."""
        observer = self._observers.get(instance)
        hostile = not instance.honest
        if operation != "tick" or hostile or observer is None or observer.home is not instance.home:
            return
        before = observer.states
        observer.states = self._read_states(instance)
        previous_scan = observer.last_scan
        observer.last_scan = self._read_last_scan(instance)
        scanned = observer.states != before or observer.last_scan != previous_scan
        self._update_heartbeats(instance, observer, scanned=scanned)
        if not scanned:
            return
        changed = [
            (name, state) for name, state in observer.states.items() if state != before.get(name)
        ]
        newly_dead = [name for name, state in changed if state == "dead"]
        for name in sorted(newly_dead):
            self._check_no_recent_heartbeat(instance, observer, name)
        self._track_mass_failure(observer, before, changed)
        for name in sorted(newly_dead):
            if name in observer.ticks_since_mass_failure:
                ticks = observer.ticks_since_mass_failure[name]
                others = ", ".join(sorted(observer.ticks_since_mass_failure.keys() - {name}))
                self.fail(
                    instance.name,
                    f"declared {name} dead too early, only {ticks} ticks after losing contact "
                    f"with it and with {others}",
                )

    def _read_states(self, instance: Instance) -> dict[str, str]:
        return {name: state for name, _, _, state in instance.neighbours.values()}

    def _read_last_scan(self, instance: Instance) -> object:
        """Return the time of the peer's last heartbeat scan on its own monotonic clock."""
        return instance.home.db.read_one(
            "SELECT value FROM key_value WHERE name = 'last_monotonic_ms'"
        )

    def _check_no_recent_heartbeat(
        self, instance: Instance, observer: _Observer, name: str
    ) -> None:
        other = self.world.instances.get(name)
        if other is None or not other.honest or self._was_heartbeat_hidden(instance, name):
            return
        heartbeat = observer.visible.get(name)
        if heartbeat is None or heartbeat.epoch in other.cloned_epochs:
            return
        if other.signer.key.encode() not in heartbeat.data:
            return
        if not _is_in_roster(instance, other):
            return  # The observer's roster still lists the previous holder of the name.
        age_ms = self.world.now_ms - heartbeat.at_ms
        if age_ms <= LIVE_INTERVALS * heartbeat.next_ms:
            self.fail(
                instance.name,
                f"wrongly declared {name} dead although a heartbeat from {age_ms // 60_000} min "
                f"ago was visible, with an interval of {heartbeat.next_ms // 60_000} min",
            )

    def _track_mass_failure(
        self, observer: _Observer, before: dict[str, str], changed: list[tuple[str, str]]
    ) -> None:
        """Record the peers that became unresponsive in the same tick as most others."""
        observer.ticks_since_mass_failure = {
            name: ticks + 1
            for name, ticks in observer.ticks_since_mass_failure.items()
            if ticks < GRACE_TICKS - 1
        }
        unresponsive = [
            name
            for name, state in changed
            if state in UNRESPONSIVE_STATES
            and before.get(name) not in (*UNRESPONSIVE_STATES, "halted")
            and observer.unseen_ticks.get(name, 0) <= GRACE_TICKS
        ]
        if len(observer.states) >= 4 and 2 * len(unresponsive) > len(observer.states):
            observer.ticks_since_mass_failure |= dict.fromkeys(unresponsive, 0)


MIN_SILENT_ROUNDS = 12
MIN_SCANS = 12


@dataclass(slots=True)
class _HeartbeatGap:
    """The period during which an observer has seen no newer heartbeat from one peer.

    Attributes:
        heartbeat: The epoch and sequence number of the newest visible heartbeat.
        round: The round in which the gap began.
        scans: The observer's scan count when the gap began.
        accepted: The epoch and sequence number of the newest heartbeat in the observer's home.
    """

    heartbeat: tuple[str, int]
    round: int
    scans: int
    accepted: tuple[str, int] | None = None


@dataclass(slots=True)
class _GapObserver:
    """The heartbeat gaps seen by one home during one boot; `scans` counts its ticks."""

    home: Home
    boot: str
    gaps: dict[str, _HeartbeatGap]
    scans: int = 0
    last_failed_scan: int = 0


class FailureDetectionChecker(Checker):
    """Check that every running observer reports a long-unresponsive peer as dead.

    A peer is unresponsive if the observer has seen and accepted no newer heartbeat for twelve
    rounds of successful scans without a reboot. That leaves a margin: the detector's threshold is
    2.4 intervals, or more after slow heartbeats, and an observer that suspects its own connection
    waits three more scans, possibly several times.

    A peer under a halt may be reported as halted instead. Hostile peers are exempt, because a fault
    may have written heartbeats for them. So are peers that left, were revoked or are missing from
    the observer's roster.
    """

    name = "failure-detection"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._observers: dict[Instance, _GapObserver] = {}

    def before_operation(self, instance: Instance, operation: str) -> None:
        """Record when the peer last saw a new heartbeat from each neighbour."""
        if operation != "tick" or not instance.honest:
            return
        observer = self._get_observer(instance)
        round_number = self.world.round
        for name, heartbeat in instance.genuine_heartbeats.items():
            last = observer.gaps.get(name)
            position = (heartbeat.epoch, heartbeat.seq)
            if last is None:
                observer.gaps[name] = _HeartbeatGap(position, round_number, observer.scans)
            elif last.heartbeat[0] != heartbeat.epoch or last.heartbeat[1] < heartbeat.seq:
                last.heartbeat = position
                last.round = round_number
                last.scans = observer.scans

    def _get_observer(self, instance: Instance) -> _GapObserver:
        """Return the peer's observer state, restarting all gaps after a restore or reboot."""
        observer = self._observers.get(instance)
        boot = instance.clock.boot_id()
        round_number = self.world.round
        if observer is None or observer.home is not instance.home or observer.boot != boot:
            previous_gaps = {} if observer is None else observer.gaps
            gaps = {
                name: _HeartbeatGap(gap.heartbeat, round_number, 0)
                for name, gap in previous_gaps.items()
            }
            observer = self._observers[instance] = _GapObserver(instance.home, boot, gaps)
        return observer

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Fail if the peer still does not report a long-unresponsive neighbour as dead."""
        observer = self._observers.get(instance)
        if operation != "tick" or not instance.honest or observer is None:
            return
        if observer.home is not instance.home:
            return
        report = instance.report
        round_number = self.world.round
        observer.scans += 1
        completed = (
            instance.failure is None and report is not None and report.required_action is None
        )
        if report is None or not completed or report.state == "paused":
            observer.last_failed_scan = observer.scans
        neighbours = instance.neighbours
        last_failed_scan = observer.last_failed_scan
        for name, gap in observer.gaps.items():
            row = neighbours.get(name)
            last = gap.accepted
            if row is not None and (last is None or last[1] != row[2] or last[0] != row[1]):
                gap.accepted = row[1:3]
                gap.round = round_number
                gap.scans = observer.scans - 1
            rounds = round_number - gap.round
            if rounds < MIN_SILENT_ROUNDS or name == instance.name:
                continue
            if observer.scans - max(gap.scans, last_failed_scan) >= MIN_SCANS:
                self._check_reported_dead(instance, name, rounds)

    def _check_reported_dead(self, instance: Instance, name: str, rounds: int) -> None:
        other = self.world.instances[name]
        db = instance.home.db
        row = db.read_one("SELECT state, lifecycle, agent FROM neighbour WHERE name = ?", name)
        if row is None or row[1] == "left" or not (other.honest and _is_in_roster(instance, other)):
            return
        if row[0] == "revoked" and not other.is_member:
            return
        if row[0] not in ("dead", "halted"):
            self.fail(
                instance.name,
                f"failed to detect a dead peer: still considers {name} {row[0]} after {rounds} "
                "rounds without a heartbeat",
            )
        if row[2] or is_agent_home(instance.home):
            return  # Only machines warn, and about machines.
        if row[0] == "dead" and name not in instance.home.problems.get_subjects("dead_peer"):
            self.fail(
                instance.name, f"marked {name} as dead but failed to open a problem for the user"
            )


class RecoveryChecker(Checker):
    """Check that all health issues end up resolved everywhere, without excessive alerts.

    For one issue, a peer publishes an alert, an all-clear, and a reminder when the issue lasts
    another day or gets worse, at most eight times each. Homes that were restored from a backup are
    not checked.
    """

    name = "recovery"

    def on_run_end(self) -> None:
        """Check that each health issue caused few alerts and is resolved on every peer."""
        for member in self.world.list_live_members():
            if member.checks and not member.cloned_epochs:
                self._check_own_alerts(member)
                self._check_remote_problems(member)

    def _check_own_alerts(self, instance: Instance) -> None:
        if self.world.quiet and (keys := instance.home.problems.get_failed_checks()):
            self.fail(instance.name, f"failed to recover: still has health issue {min(keys)}")
        alert_counts: Counter[str] = Counter()
        for item_id, data in instance.home.db.read(
            "SELECT id, data FROM item WHERE is_local = 1 AND auto = 1 AND kind = 'alert'"
        ):
            alert_counts[canonical.decode(data).get("re") or item_id] += 1
        for item_id, times in alert_counts.items():
            if times > 2 * MAX_ALERTS + 1:
                self.fail(
                    instance.name,
                    f"published too many alerts ({times}) for health issue {item_id[:8]}",
                )

    def _check_remote_problems(self, instance: Instance) -> None:
        address = instance.identity.address
        for other in self.world.list_honest_members() if self.world.quiet else ():
            for problem in other.home.problems.list_open("message", "health_check"):
                alert_id = problem.subject if problem.kind == "message" else problem.item or ""
                author = problem.author or other.identity.address
                if author == address and self._is_automatic(instance, alert_id):
                    self.fail(
                        other.name,
                        f"failed to close the problem for the outdated alert {alert_id[:8]} from "
                        f"{instance.name}",
                    )

    def _is_automatic(self, instance: Instance, item_id: str) -> bool:
        row = instance.home.db.read_one(
            "SELECT auto FROM item WHERE id = ? AND is_local = 1", item_id
        )
        return row is not None and bool(row[0])
