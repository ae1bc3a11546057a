"""Begin and end the faults of a seed. Most aim at the agent's present host, to cause takeovers.

On a synchronised folder, a machine that is cut off works on a copy of its own, and one that returns
sees the files that it has missed late and in any order. On a NAS, it gets errors instead.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from soma_protocol.errors import ShareUnavailableError
from tests.simulation.simulator.drive import Lag, walk_files
from tests.simulation.simulator.rng import SeededRng
from tests.simulation.standbys.owner import Owner
from tests.simulation.standbys.world import AGENT, Machine, World

Fault = Callable[[SeededRng], None]
_MAX_LAGS_MS = (0, 20_000, 200_000)  # 0 is a NAS.
_OFFSETS_MS = (-7_200_000, -420_000, -45_000, 45_000, 420_000, 7_200_000)
_MAX_WRITES = 40  # A busy tick or a takeover has about as many.
_SPREAD_ROUNDS = 3  # In these, a halt or a pause reaches every connected machine.


def _fail_call(operation: str, path: str) -> None:
    raise ShareUnavailableError("the drive is not connected")


class Faults:
    """The lasting faults, and their scheduled ends.

    Attributes:
        stopped_by: `halt` or `pause` while all machines must know of one, or else "".
    """

    def __init__(self, world: World, owner: Owner) -> None:
        self._world = world
        self._owner = owner
        self._round = 0
        self._ends: list[tuple[int, Callable[[], bool]]] = []  # An end may have to be repeated.
        self._calm_until = 0
        self._is_stopping = False
        self.stopped_by = ""
        max_lag_ms = world.rng.fork("drive").choice(_MAX_LAGS_MS)
        self._is_nas = not max_lag_ms
        world.log("nas" if self._is_nas else "synchronised folder", f"lag up to {max_lag_ms} ms")
        for machine in [] if self._is_nas else world.machines:
            machine.view.lags.append(Lag(max_lag_ms, True, True, True, True))

    @property
    def has_ended(self) -> bool:
        """Whether no fault lasts."""
        return not self._ends

    def end_due(self, *, ends_all: bool = False) -> None:
        """Begin a round, and end the faults whose time is up."""
        self._round += 1
        for entry in [*self._ends]:
            if (ends_all or entry[0] <= self._round) and entry[1]():
                self._ends.remove(entry)

    def inject(self, rng: SeededRng) -> None:
        """Perhaps begin a fault."""
        world = self._world
        hosts = world.list_hosts()
        is_calm = all(machine.is_healthy for machine in world.machines)
        if self._round < self._calm_until or not rng.roll_permille(850 if is_calm else 150):
            return
        host = rng.choice(hosts or [world.server])
        standby = world.mini if host is world.server else world.server
        anyone = rng.choice(world.machines)
        choices: list[Fault] = [
            *[partial(self._turn_off, machine) for machine in (host, host, world.laptop, standby)],
            *[partial(self._cut_off, machine) for machine in (host, host, host, standby, anyone)],
            *[partial(self._suspend, machine) for machine in (host, standby)],
            partial(self._wake_offline, standby),
            partial(self._set_clock, anyone),
            partial(self._move, standby),
            partial(self._stop, host),
        ]
        if self._round == 1 and rng.fork("stop").roll_permille(120):  # It needs a steady network.
            self._stop(host, rng)
            return
        takeovers: list[Fault] = [partial(fault, host) for fault in (self._turn_off, self._cut_off)]
        rng.choice(takeovers if is_calm and rng.roll_permille(500) else choices)(rng)

    def plan_kill(self, machine: Machine, rng: SeededRng) -> None:
        """Let a machine's process die at one of its next writes."""
        machine.writes_left = rng.randrange(_MAX_WRITES)

    def _schedule(self, rounds: int, end: Callable[[], bool]) -> None:
        self._ends.append((self._round + rounds, end))

    def _turn_off(self, machine: Machine, rng: SeededRng) -> None:
        self._begin_absence(machine, "off", 4 + rng.randrange(4))

    def _suspend(self, machine: Machine, rng: SeededRng) -> None:
        self._begin_absence(machine, "asleep", 4 + rng.randrange(5))

    def _wake_offline(self, machine: Machine, rng: SeededRng) -> None:
        if machine.is_healthy:
            rounds = 3 + rng.randrange(3)
            self._cut_off(machine, rng, rounds)
            self._begin_absence(machine, "asleep", rounds)

    def _begin_absence(self, machine: Machine, state: str, rounds: int) -> None:
        world = self._world
        if machine.state != "up":
            return
        machine.state, since_ms = state, world.now_ms
        known_files = dict(walk_files(machine.view.store, ""))
        world.log("death" if state == "off" else "sleep", machine.name)

        def end() -> bool:
            if state == "off":
                machine.clock.reboot()
            else:
                machine.clock.skip_sleep(world.now_ms - since_ms)
            machine.state = "up"
            machine.returned_at = machine.woke_at = world.now_ms
            self._delay_news(machine, known_files)
            world.log("return", machine.name)
            return True

        self._schedule(rounds, end)

    def _cut_off(self, machine: Machine, rng: SeededRng, extra_rounds: int = 0) -> None:
        world = self._world
        if machine.cut_off_at is not None or world.drive.partitions:
            return
        machine.cut_off_at = world.now_ms
        if self._is_nas:
            machine.view.interceptors["outage"] = _fail_call
        else:
            world.drive.split([machine.name])
        world.log("partition", machine.name)

        def end() -> bool:
            known_files = dict(walk_files(machine.view.store, ""))
            machine.view.interceptors.clear()
            world.drive.heal_partition(rng)
            self._delay_news(machine, known_files)
            machine.cut_off_at, machine.returned_at = None, world.now_ms
            world.log("reconnection", machine.name)
            return True

        self._schedule(extra_rounds + 4 + rng.randrange(4), end)

    def _delay_news(self, machine: Machine, known_files: dict[str, bytes]) -> None:
        files = dict(walk_files(machine.view.store, ""))
        for path in sorted(files.keys() | known_files.keys()):
            if files.get(path) != known_files.get(path):
                machine.view.delay_change(path, known_files.get(path))

    def _set_clock(self, machine: Machine, rng: SeededRng) -> None:
        machine.clock.offset_ms = rng.choice(_OFFSETS_MS)
        self._world.log("clock offset", f"{machine.name} by {machine.clock.offset_ms // 1000} s")

        def end() -> bool:
            machine.clock.offset_ms = 0
            self._world.log("clock corrected", machine.name)
            return True

        self._schedule(5 + rng.randrange(20), end)

    def _move(self, machine: Machine, rng: SeededRng) -> None:
        is_busy = self._is_stopping or self._owner.move_target
        if machine.is_healthy and not (is_busy or machine.agent_folder):
            self._owner.move_agent(machine)

    def _stop(self, host: Machine, rng: SeededRng) -> None:
        """Halt or pause the agent, and take its host away once all machines know of that."""
        world = self._world
        is_busy = self._is_stopping or self._owner.move_target
        if is_busy or not world.is_steady or world.list_hosts() != [host]:
            return
        if rng.roll_permille(500):
            kind, machine, scope = "halt", world.laptop, rng.choice([[], [AGENT], [host.name]])
            begin, resume = ["halt", *scope, "--reason", "audit"], ["resume", *scope]
        else:
            kind, machine = "pause", host
            begin, resume = ["agent", "pause", AGENT], ["agent", "resume", AGENT]
        result = world.run_command(machine, *begin)
        assert result.exit_code == 0, result
        world.log(kind, " ".join(begin))
        self._is_stopping, self._calm_until = True, self._round + _SPREAD_ROUNDS + 1

        def remove_host() -> bool:
            self.stopped_by = kind if world.list_hosts() == [host] else ""
            self._begin_absence(host, "off", 6)
            return True

        def end() -> bool:
            if not machine.is_healthy:
                return False
            self.stopped_by, self._is_stopping = "", False
            result = world.run_command(machine, *resume)
            world.log("resume", " ".join((result.stdout or result.stderr).split()))
            return True

        self._schedule(_SPREAD_ROUNDS, remove_host)
        self._schedule(_SPREAD_ROUNDS + 6, end)
