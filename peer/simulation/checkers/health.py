"""Who is silent, unwell or alive is known to be so."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.parsing import HeartbeatRecord
from peer.simulation.world import World
from peer.storage import Home
from soma_protocol import canonical
from soma_protocol.health_issues import MAX_ALERTS

LIVE_INTERVALS = 2
GRACE_TICKS = 3
UNRESPONSIVE_STATES = ("suspect", "dead")


class _Observer:
    """What one home knew, and what its peer could see of each other's heartbeat."""

    def __init__(self, home: Home) -> None:
        self.home = home
        self.states: dict[str, str] = {}
        self.ticks_since_mass_failure: dict[
            str, int
        ] = {}  # with too many others, so many ticks ago
        self.visible: dict[str, HeartbeatRecord] = {}
        self.newest: dict[str, HeartbeatRecord] = {}
        self.unseen_ticks: dict[str, int] = {}
        self.last_scan: object = None


class FalseDeathChecker(Checker):
    """Nobody is declared dead who showed life, nor many at once by somebody who is cut off.

    Life is a genuine heartbeat that the observer could see before its tick and that was written, by
    true time, within twice the interval which it announces (the detector says dead at 2.4). When
    more than half of four or more others become suspect or dead for an observer in one tick, it
    does not call one of them dead in that tick or the next two, unless it has seen nothing new of
    them for four ticks: it was patient before it said anything. Whom it had shown as halted may
    have fallen silent at any time before, so it does not count. Ticks are those in which it came to
    look; what a trouble of its drive kept it from reading, it could not see. A heartbeat of an
    epoch that existed in two homes is no sign of life: the other home may have ended that epoch.
    """

    has_quadratic_state = True

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._observers: dict[Instance, _Observer] = {}

    def before_operation(self, instance: Instance, operation: str) -> None:
        if operation != "tick" or not instance.honest:
            return
        mine = self._observers.get(instance)
        if mine is None or mine.home is not instance.home:
            before = mine
            mine = _Observer(instance.home)
            if before is not None:  # whoever goes back to a backup has looked no less for that
                mine.newest = before.newest
                mine.unseen_ticks = before.unseen_ticks
            self._observers[instance] = mine
            mine.states = self._read_states(instance)
            mine.last_scan = self._read_last_scan(instance)
        mine.visible = instance.genuine_heartbeats

    def _update_heartbeats(self, instance: Instance, observer: _Observer, *, scanned: bool) -> None:
        """What it heard, of whom it came to look at; where it may have heard, that is no news."""
        seen = observer.visible
        heard = observer.newest
        troubled = bool(instance.view.interceptors.hidden_paths)
        for name in self.world.instances:
            if name == instance.name:
                continue
            beat = seen.get(name)
            last = heard.get(name)
            new = False
            if beat is not None and beat is not last:
                new = last is None or last.epoch != beat.epoch or last.seq < beat.seq
                if new:
                    heard[name] = beat
            if not scanned:
                continue
            if new and not (troubled and self._was_heartbeat_hidden(instance, name)):
                observer.unseen_ticks[name] = 0
            else:  # nothing, or something old put back, is no news
                observer.unseen_ticks[name] = observer.unseen_ticks.get(name, 0) + 1

    def _was_heartbeat_hidden(self, instance: Instance, name: str) -> bool:
        return instance.view.interceptors.was_hidden(f"peers/{name}/heartbeat.json")

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        mine = self._observers.get(instance)
        hostile = not instance.honest
        if operation != "tick" or hostile or mine is None or mine.home is not instance.home:
            return
        before = mine.states
        mine.states = self._read_states(instance)
        looked_at = mine.last_scan
        mine.last_scan = self._read_last_scan(instance)
        looked = mine.states != before or mine.last_scan != looked_at
        self._update_heartbeats(instance, mine, scanned=looked)
        if not looked:
            return
        changed = [(n, s) for n, s in mine.states.items() if s != before.get(n)]
        fresh = [name for name, state in changed if state == "dead"]
        for name in sorted(fresh):
            self._check_no_recent_heartbeat(instance, mine, name)
        self._track_mass_failure(mine, before, changed)
        for name in sorted(fresh):
            if name in mine.ticks_since_mass_failure:
                self.fail(
                    instance.name,
                    f"declares {name} dead {mine.ticks_since_mass_failure[name]} ticks after it fell silent together"
                    f" with {', '.join(sorted(mine.ticks_since_mass_failure.keys() - {name}))}",
                )

    def _read_states(self, instance: Instance) -> dict[str, str]:
        return {name: state for name, _, _, state in instance.neighbours.values()}

    def _read_last_scan(self, instance: Instance) -> object:
        """When it last looked, by its own clock."""
        return instance.home.db.read_one("SELECT value FROM self WHERE name = 'last_mono'")

    def _check_no_recent_heartbeat(
        self, instance: Instance, observer: _Observer, name: str
    ) -> None:
        other = self.world.instances.get(name)
        if other is None or not other.honest or self._was_heartbeat_hidden(instance, name):
            return
        beat = observer.visible.get(name)
        if beat is None or beat.epoch in other.cloned_epochs:
            return
        if other.signer.key.encode() not in beat.data:
            return
        roster = instance.home.db.read_one(
            "SELECT data FROM document WHERE type = 'soma/roster/1' ORDER BY number DESC LIMIT 1"
        )
        if roster is None or other.signer.key.encode() not in roster[0]:
            return  # who has not heard that the name has another holder knows the old one only
        age = self.world.now_ms - beat.at_ms
        if age <= LIVE_INTERVALS * beat.next_ms:
            self.fail(
                instance.name,
                f"declares {name} dead, whose heartbeat of {age // 60_000} min ago lay there;"
                f" {beat.next_ms // 60_000} min were announced",
            )

    def _track_mass_failure(
        self, observer: _Observer, before: dict[str, str], changed: list[tuple[str, str]]
    ) -> None:
        """Note who falls silent together."""
        observer.ticks_since_mass_failure = {
            n: ticks + 1
            for n, ticks in observer.ticks_since_mass_failure.items()
            if ticks < GRACE_TICKS - 1
        }
        fallen = [
            name
            for name, state in changed
            if state in UNRESPONSIVE_STATES
            and before.get(name) not in (*UNRESPONSIVE_STATES, "halted")
            and observer.unseen_ticks.get(name, 0) <= GRACE_TICKS
        ]
        if len(observer.states) >= 4 and 2 * len(fallen) > len(observer.states):
            observer.ticks_since_mass_failure |= dict.fromkeys(fallen, 0)


MIN_SILENT_ROUNDS = 12
MIN_SCANS = 12


@dataclass(slots=True)
class _HeartbeatGap:
    """What an observer saw of somebody last, and since when it heard nothing newer."""

    heartbeat: tuple[str, int]
    round: int
    scans: int  # of the observer, when it began
    accepted: tuple[str, int] | None = None


@dataclass(slots=True)
class _GapObserver:
    """One home on one boot; `looks` are its ticks, `broken` the last that did not look."""

    home: Home
    boot: str
    gaps: dict[str, _HeartbeatGap]
    scans: int = 0
    last_failed_scan: int = 0


class FailureDetectionChecker(Checker):
    """Whoever has gone silent for long is told dead by everybody who goes on looking.

    Silent is of whom an observer could see, and believed, no newer heartbeat in twelve rounds, in
    whose ticks it looked, with no boot of the observer in between: the detector says dead at 2.4
    intervals, or later where beats came slowly before, and whoever doubts itself, maybe several
    times, says so three looks later. Halted is said instead of dead while a halt covers it. Not
    demanded about hostile members (who may have been heard in what a fault wrote), about who left,
    nor about whom the observer's roster does not name.
    """

    has_quadratic_state = True

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._observers: dict[Instance, _GapObserver] = {}

    def before_operation(self, instance: Instance, operation: str) -> None:
        if operation != "tick" or not instance.honest:
            return
        mine = self._get_observer(instance)
        round_ = self.world.round
        for name, beat in instance.genuine_heartbeats.items():
            last = mine.gaps.get(name)
            seen = (beat.epoch, beat.seq)
            if last is None:
                mine.gaps[name] = _HeartbeatGap(seen, round_, mine.scans)
            elif last.heartbeat[0] != beat.epoch or last.heartbeat[1] < beat.seq:
                last.heartbeat = seen
                last.round = round_
                last.scans = mine.scans

    def _get_observer(self, instance: Instance) -> _GapObserver:
        """The one of before, unless its home or its machine began anew: then all silences did."""
        mine = self._observers.get(instance)
        boot = instance.clock.boot_id()
        round_ = self.world.round
        if mine is None or mine.home is not instance.home or mine.boot != boot:
            known = {} if mine is None else mine.gaps
            silences = {
                name: _HeartbeatGap(one.heartbeat, round_, 0) for name, one in known.items()
            }
            mine = self._observers[instance] = _GapObserver(instance.home, boot, silences)
        return mine

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        mine = self._observers.get(instance)
        if operation != "tick" or not instance.honest or mine is None:
            return
        if mine.home is not instance.home:
            return
        report = instance.report
        round_ = self.world.round
        mine.scans += 1
        ended = instance.failure is None and report is not None and report.human is None
        if report is None or not ended or report.state == "paused":
            mine.last_failed_scan = mine.scans
        believed = instance.neighbours
        broken = mine.last_failed_scan
        for name, silence in mine.gaps.items():
            row = believed.get(name)
            last = silence.accepted
            if row is not None and (last is None or last[1] != row[2] or last[0] != row[1]):
                silence.accepted = row[1:3]
                silence.round = round_
                silence.scans = mine.scans - 1
            rounds = round_ - silence.round
            if rounds < MIN_SILENT_ROUNDS or name == instance.name:
                continue
            if mine.scans - max(silence.scans, broken) >= MIN_SCANS:
                self._check_reported_dead(instance, name, rounds)

    def _check_reported_dead(self, instance: Instance, name: str, rounds: int) -> None:
        other = self.world.instances[name]
        db = instance.home.db
        row = db.read_one("SELECT state, lifecycle FROM neighbour WHERE name = ?", name)
        roster = db.read_one(
            "SELECT data FROM document WHERE type = 'soma/roster/1' ORDER BY number DESC LIMIT 1"
        )
        if row is None or row[1] == "left" or not other.honest:
            return
        if roster is None or other.signer.key.encode() not in roster[0]:
            return
        if row[0] not in ("dead", "halted"):
            self.fail(
                instance.name,
                f"still calls {name} {row[0]}, of whom it saw nothing in {rounds} rounds",
            )
        told = db.read_one(
            "SELECT 1 FROM concern WHERE key = ? AND resolved IS NULL", f"dead:{name}"
        )
        if row[0] == "dead" and told is None:
            self.fail(instance.name, f"has {name} down as dead, and tells nobody")


class RecoveryChecker(Checker):
    """At the end whoever was unwell is well, and all know it; nobody was told more than was due.

    Of one trouble a peer publishes an alert, its end, and one for each day that it lasted or became
    worse: eight times each at most. What a home forgot because it went back to a backup is not
    counted.
    """

    def on_run_end(self) -> None:
        members = [one for one in self.world.list_honest_members() if one.powered_on and one.checks]
        for one in members:
            if not one.cloned_epochs:
                self._check_own_alerts(one)
                self._check_remote_notices(one)

    def _check_own_alerts(self, instance: Instance) -> None:
        if self.world.quiet and (rows := instance.home.health_issues.list_all()):
            self.fail(instance.name, f"still has the trouble {rows[0].key}")
        told: Counter[str] = Counter()
        for id_, data in instance.home.db.read(
            "SELECT id, data FROM item WHERE mine = 1 AND auto = 1 AND kind = 'alert'"
        ):
            told[canonical.decode(data).get("re") or id_] += 1
        for id_, times in told.items():
            if times > 2 * MAX_ALERTS + 1:
                self.fail(instance.name, f"told {times} times of the trouble {id_[:8]}")

    def _check_remote_notices(self, instance: Instance) -> None:
        mine = f"item:{instance.identity.address}:"
        for other in self.world.list_honest_members() if self.world.quiet else ():
            for concern in other.home.notices.list_open():
                about = concern.key.removeprefix(mine)
                if about != concern.key and self._is_automatic(instance, about):
                    self.fail(other.name, f"believes that {instance.name} is unwell: {about[:8]}")

    def _is_automatic(self, instance: Instance, item_id: str) -> bool:
        row = instance.home.db.read_one("SELECT auto FROM item WHERE id = ? AND mine = 1", item_id)
        return row is not None and bool(row[0])
