"""Who is silent, unwell or alive is known to be so."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.reading import Beat
from peer.simulation.world import World
from peer.storage import Home
from protocol import canonical
from protocol.trouble import times_max

intervals = 2
patience_ticks = 3
SILENT = ("suspect", "dead")


class _Observer:
    """What one home knew, and what its peer could see of each other's heartbeat."""

    def __init__(self, home: Home) -> None:
        self.home = home
        self.states: dict[str, str] = {}
        self.fell: dict[str, int] = {}  # with too many others, so many ticks ago
        self.seen: dict[str, Beat] = {}
        self.heard: dict[str, Beat] = {}
        self.unseen_ticks: dict[str, int] = {}
        self.looked_at: object = None


class Dead(Checker):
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

    of_each_other = True

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._observers: dict[Instance, _Observer] = {}

    def before(self, instance: Instance, what: str) -> None:
        if what != "tick" or not instance.honest:
            return
        mine = self._observers.get(instance)
        if mine is None or mine.home is not instance.home:
            before, mine = mine, _Observer(instance.home)
            if before is not None:  # whoever goes back to a backup has looked no less for that
                mine.heard, mine.unseen_ticks = before.heard, before.unseen_ticks
            self._observers[instance] = mine
            mine.states, mine.looked_at = self._states(instance), self._looked_at(instance)
        mine.seen = instance.beats

    def _listen(self, instance: Instance, mine: _Observer, *, looked: bool) -> None:
        """What it heard, of whom it came to look at; where it may have heard, that is no news."""
        seen, heard, troubled = mine.seen, mine.heard, bool(instance.view.troubles.unseen)
        for name in self.world.instances:
            if name == instance.name:
                continue
            beat, last, new = seen.get(name), heard.get(name), False
            if beat is not None and beat is not last:
                new = last is None or last.epoch != beat.epoch or last.seq < beat.seq
                if new:
                    heard[name] = beat
            if not looked:
                continue
            if new and not (troubled and self._hid(instance, name)):
                mine.unseen_ticks[name] = 0
            else:  # nothing, or something old put back, is no news
                mine.unseen_ticks[name] = mine.unseen_ticks.get(name, 0) + 1

    def _hid(self, instance: Instance, name: str) -> bool:
        return instance.view.troubles.hid(f"peers/{name}/heartbeat.json")

    def after(self, instance: Instance, what: str, calls: int) -> None:
        mine = self._observers.get(instance)
        hostile = not instance.honest
        if what != "tick" or hostile or mine is None or mine.home is not instance.home:
            return
        before, mine.states = mine.states, self._states(instance)
        looked_at, mine.looked_at = mine.looked_at, self._looked_at(instance)
        looked = mine.states != before or mine.looked_at != looked_at
        self._listen(instance, mine, looked=looked)
        if not looked:
            return
        changed = [(n, s) for n, s in mine.states.items() if s != before.get(n)]
        fresh = [name for name, state in changed if state == "dead"]
        for name in sorted(fresh):
            self._lived(instance, mine, name)
        self._many(mine, before, changed)
        for name in sorted(fresh):
            if name in mine.fell:
                self.fail(
                    instance.name,
                    f"declares {name} dead {mine.fell[name]} ticks after it fell silent together"
                    f" with {', '.join(sorted(mine.fell.keys() - {name}))}",
                )

    def _states(self, instance: Instance) -> dict[str, str]:
        return {name: state for name, _, _, state in instance.believed.values()}

    def _looked_at(self, instance: Instance) -> object:
        """When it last looked, by its own clock."""
        return instance.home.db.one("SELECT value FROM self WHERE name = 'last_mono'")

    def _lived(self, instance: Instance, mine: _Observer, name: str) -> None:
        other = self.world.instances.get(name)
        if other is None or not other.honest or self._hid(instance, name):
            return
        beat = mine.seen.get(name)
        if beat is None or beat.epoch in other.doubled:
            return
        if other.signer.key.encode() not in beat.data:
            return
        roster = instance.home.db.one(
            "SELECT data FROM document WHERE type = 'soma/roster/1' ORDER BY number DESC LIMIT 1"
        )
        if roster is None or other.signer.key.encode() not in roster[0]:
            return  # who has not heard that the name has another holder knows the old one only
        age = self.world.now_ms - beat.at_ms
        if age <= intervals * beat.next_ms:
            self.fail(
                instance.name,
                f"declares {name} dead, whose heartbeat of {age // 60_000} min ago lay there;"
                f" {beat.next_ms // 60_000} min were announced",
            )

    def _many(
        self, mine: _Observer, before: dict[str, str], changed: list[tuple[str, str]]
    ) -> None:
        """Note who falls silent together."""
        mine.fell = {n: ticks + 1 for n, ticks in mine.fell.items() if ticks < patience_ticks - 1}
        fallen = [
            name
            for name, state in changed
            if state in SILENT
            and before.get(name) not in (*SILENT, "halted")
            and mine.unseen_ticks.get(name, 0) <= patience_ticks
        ]
        if len(mine.states) >= 4 and 2 * len(fallen) > len(mine.states):
            mine.fell |= dict.fromkeys(fallen, 0)


rounds_min, looks_min = 12, 12


@dataclass(slots=True)
class _Silence:
    """What an observer saw of somebody last, and since when it heard nothing newer."""

    beat: tuple[str, int]
    round: int
    looks: int  # of the observer, when it began
    believed: tuple[str, int] | None = None


@dataclass(slots=True)
class _Looker:
    """One home on one boot; `looks` are its ticks, `broken` the last that did not look."""

    home: Home
    boot: str
    silences: dict[str, _Silence]
    looks: int = 0
    broken: int = 0


class Noticed(Checker):
    """Whoever has gone silent for long is told dead by everybody who goes on looking.

    Silent is of whom an observer could see, and believed, no newer heartbeat in twelve rounds, in
    whose ticks it looked, with no boot of the observer in between: the detector says dead at 2.4
    intervals, or later where beats came slowly before, and whoever doubts itself, maybe several
    times, says so three looks later. Halted is said instead of dead while a halt covers it. Not
    demanded about hostile members (who may have been heard in what a fault wrote), about who left,
    nor about whom the observer's roster does not name.
    """

    of_each_other = True

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._observers: dict[Instance, _Looker] = {}

    def before(self, instance: Instance, what: str) -> None:
        if what != "tick" or not instance.honest:
            return
        mine, round_ = self._observer(instance), self.world.round
        for name, beat in instance.beats.items():
            last, seen = mine.silences.get(name), (beat.epoch, beat.seq)
            if last is None:
                mine.silences[name] = _Silence(seen, round_, mine.looks)
            elif last.beat[0] != beat.epoch or last.beat[1] < beat.seq:
                last.beat, last.round, last.looks = seen, round_, mine.looks

    def _observer(self, instance: Instance) -> _Looker:
        """The one of before, unless its home or its machine began anew: then all silences did."""
        mine, boot, round_ = self._observers.get(instance), instance.clock.boot(), self.world.round
        if mine is None or mine.home is not instance.home or mine.boot != boot:
            known = {} if mine is None else mine.silences
            silences = {name: _Silence(one.beat, round_, 0) for name, one in known.items()}
            mine = self._observers[instance] = _Looker(instance.home, boot, silences)
        return mine

    def after(self, instance: Instance, what: str, calls: int) -> None:
        mine = self._observers.get(instance)
        if what != "tick" or not instance.honest or mine is None:
            return
        if mine.home is not instance.home:
            return
        report, round_ = instance.report, self.world.round
        mine.looks += 1
        ended = instance.failed is None and report is not None and report.human is None
        if report is None or not ended or report.state == "paused":
            mine.broken = mine.looks
        believed, broken = instance.believed, mine.broken
        for name, silence in mine.silences.items():
            row, last = believed.get(name), silence.believed
            if row is not None and (last is None or last[1] != row[2] or last[0] != row[1]):
                silence.believed = row[1:3]
                silence.round, silence.looks = round_, mine.looks - 1
            rounds = round_ - silence.round
            if rounds < rounds_min or name == instance.name:
                continue
            if mine.looks - max(silence.looks, broken) >= looks_min:
                self._told(instance, name, rounds)

    def _told(self, instance: Instance, name: str, rounds: int) -> None:
        other, db = self.world.instances[name], instance.home.db
        row = db.one("SELECT state, lifecycle FROM neighbour WHERE name = ?", name)
        roster = db.one(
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
        told = db.one("SELECT 1 FROM concern WHERE key = ? AND resolved IS NULL", f"dead:{name}")
        if row[0] == "dead" and told is None:
            self.fail(instance.name, f"has {name} down as dead, and tells nobody")


class Recovered(Checker):
    """At the end whoever was unwell is well, and all know it; nobody was told more than was due.

    Of one trouble a peer publishes an alert, its end, and one for each day that it lasted or became
    worse: eight times each at most. What a home forgot because it went back to a backup is not
    counted.
    """

    def settled(self) -> None:
        members = [one for one in self.world.honest() if one.on and one.checks]
        for one in members:
            if not one.doubled:
                self._told(one)
                self._heard(one)

    def _told(self, one: Instance) -> None:
        if self.world.quiet and (rows := one.home.troubles.all()):
            self.fail(one.name, f"still has the trouble {rows[0].key}")
        told: Counter[str] = Counter()
        for id_, data in one.home.db.read(
            "SELECT id, data FROM item WHERE mine = 1 AND auto = 1 AND kind = 'alert'"
        ):
            told[canonical.decode(data).get("re") or id_] += 1
        for id_, times in told.items():
            if times > 2 * times_max + 1:
                self.fail(one.name, f"told {times} times of the trouble {id_[:8]}")

    def _heard(self, one: Instance) -> None:
        mine = f"item:{one.identity.address}:"
        for other in self.world.honest() if self.world.quiet else ():
            for concern in other.home.concerns.all():
                about = concern.key.removeprefix(mine)
                if about != concern.key and self._is_automatic(one, about):
                    self.fail(other.name, f"believes that {one.name} is unwell: {about[:8]}")

    def _is_automatic(self, one: Instance, id_: str) -> bool:
        row = one.home.db.one("SELECT auto FROM item WHERE id = ? AND mine = 1", id_)
        return row is not None and bool(row[0])
