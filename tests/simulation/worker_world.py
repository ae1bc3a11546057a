"""Workers, their owner and a clock on one simulated machine, under a chance that repeats itself.

The code is the product's, from `peer do` down to the database file; what agents do is scripted. A
process is a thread that runs only while the world waits for it, from one step to the next: before
and after each transaction, and whenever it pauses. At each of them it may die, before COMMIT as
well. After every commit the world looks at what changed, and in the end, when nothing is done to
the machine any more, at what is left.

A machine that loses power goes back to the last commit that had to be durable.

`python -m tests.simulation.worker_world SEED` tells the story of a seed. Not here: what real agents
do (`tests.agents`).
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from pathlib import Path
from threading import Semaphore, Thread, current_thread
from types import SimpleNamespace
from unittest import mock

from peer.core.context import Context
from peer.simulation.chance import Chance
from peer.simulation.machine import VirtualClock
from peer.storage import Home
from peer.storage.database import Database
from peer.storage.task_options import Options
from peer.storage.tasks import Task
from peer.tasks import queue, starting
from peer.worker import loop
from peer.worker.attempt import name_of
from peer.worker.methods import doing
from peer.worker.outcome import Outcome
from protocol import DAY_MS, HOUR_MS
from protocol.errors import SomaError
from protocol.records import replace
from protocol.tasks import AGENT, OVER, PLAIN, tries_max
from registry.faulty import Killed
from tests import homes
from tests.network import Network

MINUTE_MS = 60_000
JUMPS_MS = (5_000, 90_000, HOUR_MS, DAY_MS, 3 * 365 * DAY_MS)
THREE = ("first", "second", "third")
cuts_max = 5  # instead of 20, which chance would never reach
_EVENTS, _CALM_STEPS_MAX = 250, 20_000
_BY_WORKERS = {
    ("waiting", "open"), ("open", "running"), ("running", "waiting"), ("running", "done"),
    ("running", "review"), ("running", "failed"), ("waiting", "failed"),
}  # fmt: skip

Job = Callable[[Context], object]


class BrokenError(AssertionError):
    """A promise about tasks was not kept."""


class Process(Thread):
    """One process of the machine; `job` is what it is at, and `kind` says who wants that."""

    def __init__(self, world: World) -> None:
        super().__init__(daemon=True)
        self._world = world
        self._turn, self._back = Semaphore(0), Semaphore(0)
        self._fault: BaseException | None = None
        self.kind = ""
        self.job: Job | None = None
        self.wakes_ms = 0
        self.killed = self.wrote = self.synced = False
        self.start()

    def go_on(self) -> None:
        """Let it come to its next step, or to its end."""
        self._turn.release()
        self._back.acquire()
        if self._fault is not None:
            raise self._fault

    def kill(self) -> None:
        """It dies where it stands."""
        self.killed = True
        if self.is_alive():
            self.go_on()
            self.join()

    def step(self, ms: int = 0) -> None:
        """Wait for its turn, at least so long: others do something meanwhile."""
        if not self.killed:
            self.wakes_ms = self._world.true_ms + ms
            self._back.release()
            self._turn.acquire()
        if self.killed:
            raise Killed

    def run(self) -> None:
        self._turn.acquire()
        try:
            with self._world.opened(self) as peer:
                while True:
                    if self.job is not None:
                        with suppress(SomaError):  # a full disk, or a command that fits no more
                            self.job(peer)
                        self.job = None
                    self.step()
        except Killed:
            self.killed = True
        except BaseException as error:  # noqa: BLE001 - is raised where the world waits
            self._fault, self.killed = error, True
        finally:
            self._back.release()


class _Database(Database):
    """A connection of one process, which passes steps and may find the disk full."""

    world: World
    process: Process

    @contextmanager
    def transaction(self, *, durable: bool = True) -> Iterator[None]:
        self.process.step()
        room = 1 if self.world.full else 1 << 30  # pages; SQLite keeps those that are there
        self._connection.execute(f"PRAGMA max_page_count = {room}")
        with super().transaction(durable=durable):
            yield
            self.world.pass_commit(self.process)
        self.process.wrote = True
        self.process.synced |= durable
        self.world.pass_commit(self.process)
        self.process.step()


@lru_cache(maxsize=1)
def _member() -> Context:
    return Network(("core",)).peers["core"]


class World:
    """A machine with one peer below `folder`.

    `dies_at`: nothing is done to it, but that a process dies at this commit (counted from 1, each
    just before and just after it), and its owner wants three tasks.
    """

    def __init__(self, seed: int, folder: str, dies_at: int | None = None) -> None:
        self.chance = Chance("workers", seed)
        self.true_ms, self.full, self.calm, self.commits = 0, False, False, 0
        self.clock = VirtualClock(lambda: self.true_ms)
        self._dies_at = dies_at
        self._folder = os.path.join(folder, "peers", "core.lab.eu.abcdefgh")
        os.makedirs(self._folder)
        self._path = os.path.join(self._folder, "home.db")
        homes.back_up(_member(), self._path)
        self._home = Home(Database(self._path))
        self._processes: list[Process] = []
        self._made = self._next_tick_ms = 0
        self._rows: dict[int, Task] = {}  # as they were at the last look
        self._durable: tuple[bytes, dict[int, list[str]]] | None = None
        self._begun: dict[str, Task] = {}  # every attempt that an agent was at
        self._ended: dict[int, list[str]] = {}  # why its attempts ended, since its owner asked
        self.story: list[str] = []

    # ----------------------------------------------------------------------------- the machine

    @contextmanager
    def opened(self, process: Process) -> Iterator[Context]:
        """The peer as a new process opens it."""
        database = _Database(self._path)
        database.world, database.process = self, process
        self._made += 1
        try:
            yield replace(
                _member(), home=Home(database), clock=self.clock, folder=self._folder, looked={},
                entropy=self.chance.fork("entropy", self._made),
            )  # fmt: skip
        finally:
            database.close()

    def pass_commit(self, process: Process) -> None:
        """Just before or just after a commit."""
        self.commits += 1
        if self._dies_at is None:
            dies = not self.calm and self.chance.fork("dies", self.commits).hits(15)
        else:
            dies = self.commits == self._dies_at
        if dies:
            self.tell(f"{process.kind} dies at commit {self.commits}")
            process.killed = True
            raise Killed

    def begin(self, kind: str, job: Job) -> None:
        """A process does something."""
        self._processes = [one for one in self._processes if not one.killed]
        free = next((one for one in self._processes if one.job is None), None)
        if free is None:
            free = Process(self)
            self._processes.append(free)
        free.kind, free.job, free.wakes_ms = kind, job, self.true_ms

    def tell(self, what: str) -> None:
        """Keep what happened, for whoever replays it."""
        self.story.append(f"{self.clock.wall_ms()}: {what}")

    @contextmanager
    def _patched(self) -> Iterator[None]:
        """Pauses take no time, and what would start a process starts one of this world."""

        def pause(ms: int) -> None:
            process = current_thread()
            assert isinstance(process, Process)
            process.step(ms + self.chance.below(5 * MINUTE_MS))

        def start(*words: object, **more: object) -> SimpleNamespace:
            self.begin("worker", lambda peer: loop.work(peer, self._doing))
            return SimpleNamespace(poll=lambda: 0)

        with (
            mock.patch.object(loop, "pause", pause),
            mock.patch.object(loop, "end_left"),
            mock.patch.object(queue, "cuts_max", cuts_max),
            mock.patch.object(starting, "subprocess", SimpleNamespace(Popen=start, DEVNULL=None)),
        ):
            yield

    # ----------------------------------------------------------------------------- the story

    def play(self) -> None:
        """Everything that can happen, then quiet days; BrokenError where a promise was not kept."""
        try:
            with self._patched():
                if self._dies_at is None:
                    for number in range(_EVENTS):
                        self._happen(self.chance.fork("event", number))
                        self._go_on(4)
                self.calm = True
                while self._dies_at is not None and len(self._rows) < len(THREE):
                    self.begin("owner", _want_three)  # typed again where that died
                    self._go_on(40)
                self._come_to_rest()
        except BaseException as error:
            raise BrokenError(
                "\n".join([*self.story[-30:], f"{type(error).__name__}: {error}"])
            ) from error
        finally:
            for one in self._processes:
                one.kill()
            self._home.close()

    def states(self) -> list[str]:
        """What became of the tasks, in the order in which they were added."""
        return [task.state for _, task in sorted(self._rows.items())]

    def _happen(self, chance: Chance) -> None:
        """What is done to the machine, and by its owner."""
        what = chance.below(100)
        if what < 35:
            self.begin("owner", self._wish(chance))
        elif what < 40:
            self.clock.offset_ms += chance.pick(JUMPS_MS) * chance.pick((-1, 1))
            self.tell("the clock is set")
        elif what < 43:
            self.full = not self.full
            self.tell("the disk is full" if self.full else "the disk has room")
        elif what < 46 and self._processes:
            one = chance.pick(self._processes)
            self.tell(f"{one.kind} is killed")
            one.kill()
        elif what < 47:
            self._reboot(lost=chance.hits(700))
        elif what < 55:
            self.true_ms += chance.below(3 * HOUR_MS)

    def _reboot(self, *, lost: bool) -> None:
        """Everything on the machine ends; `lost`: and what had not reached the disk is gone."""
        self.tell("the power goes" if lost else "the machine begins anew")
        for one in self._processes:
            one.kill()
        self.clock.reboot()
        if lost and self._durable is not None:
            image, self._ended = self._durable
            self._home.close()  # the last connection takes the log with it
            Path(self._path).write_bytes(image)
            self._home = Home(Database(self._path))
            self._rows = self._read()
            self._begun = {
                name: task
                for name, task in self._begun.items()
                if task.n in self._rows and task.attempt <= self._rows[task.n].attempt
            }

    def _go_on(self, steps: int = 1) -> None:
        """So many times one step of one process; where all sleep, time passes."""
        for _ in range(steps):
            self._step()

    def _step(self) -> None:
        if self.true_ms >= self._next_tick_ms:
            self._next_tick_ms = self.true_ms + 30 * MINUTE_MS
            self.begin("tick", _tick)
        busy = [one for one in self._processes if one.job is not None and not one.killed]
        ready = [one for one in busy if one.wakes_ms <= self.true_ms]
        if not ready:
            self.true_ms = min([self._next_tick_ms, *(one.wakes_ms for one in busy)])
            return
        self.true_ms += self.chance.below(1_000)
        process = self.chance.pick(ready)
        process.go_on()
        if process.wrote:
            self._look(process.kind)
            if process.synced:
                self._durable = (
                    homes.image(self._home),
                    {n: why[:] for n, why in self._ended.items()},
                )
            process.wrote = process.synced = False

    def _come_to_rest(self) -> None:
        """Nothing more is done to the machine: whatever can be done is done within two days."""
        self.full = False
        self.tell("calm")
        until = self.true_ms + 2 * DAY_MS
        for _ in range(_CALM_STEPS_MAX):
            left = [one for one in self._rows.values() if not self._rests(one)]
            if not left or self.true_ms > until:
                break
            for one in left:
                if one.state == "review":
                    self.begin("owner", partial(_accept, one))
            self._go_on()
        if left:
            raise BrokenError(f"nobody does {[_shown(one) for one in left]}")

    def _rests(self, task: Task) -> bool:
        if task.state == "scheduled":
            return task.not_before <= self.clock.wall_ms() + DAY_MS + HOUR_MS
        return task.state in OVER

    def _wish(self, chance: Chance) -> Job:
        """What the owner types, or an agent that nobody watches any more hands in."""
        known = list(self._rows.values())
        if not known or chance.hits(400):
            return self._addition(chance, known)
        task, what = chance.pick(known), chance.below(6)
        if what == 0 and self._begun:
            late = chance.pick(list(self._begun.values()))
            return lambda peer: _hand_in(peer, late)
        if what == 1:
            return lambda peer: queue.stop(peer, task.id)
        if what == 2:
            return lambda peer: queue.add_note(peer, task.id, "do it well")
        if what == 3:
            return lambda peer: queue.accept(peer, task.id)
        if what == 4:
            return lambda peer: queue.give_back(peer, task.id, "not good enough")
        return lambda peer: queue.retry(peer, task.id)

    def _addition(self, chance: Chance, known: list[Task]) -> Job:
        after = [one.id for one in chance.sample(known, min(len(known), chance.below(3)))]
        method = chance.pick((AGENT, AGENT, AGENT, "noop", "aggregate" if after else "echo"))
        every = "0 7 * * *" if chance.hits(50) else ""
        options = Options(review=chance.hits(200) and method == AGENT, every=every)
        key = f"key {chance.below(6)}" if chance.hits(300) else None
        text, priority = "word " * chance.pick((1, 20, 700)), chance.below(5)

        def add(peer: Context) -> None:
            task = queue.add(
                peer, text, method=method, options=options, key=key, priority=priority,
                after=() if every else after,
            )  # fmt: skip
            if homes.task(peer, task.id).key != key:
                raise BrokenError(f"{key} is not the key of {_shown(task)}")
            starting.start_worker(peer)

        return add

    # ----------------------------------------------------------------------------- its agents

    def _doing(self, place: int) -> loop.Do:
        plain = doing(place)

        def do(peer: Context, task: Task) -> Outcome:
            return plain(peer, task) if task.method in PLAIN else self._agent(peer, task)

        return do

    def _agent(self, peer: Context, task: Task) -> Outcome:
        """Some turns, notes that are heard, and a result, a fault, or none of it."""
        name, process = name_of(peer, task), current_thread()
        assert isinstance(process, Process)
        if name in self._begun:
            raise BrokenError(f"{name} begins twice")
        self._begun[name] = task
        chance = self.chance.fork(name)
        for _ in range(chance.below(4)):
            process.step(chance.below(20 * MINUTE_MS))
            if notes := homes.task_notes(peer, task, untold=True):
                with peer.home.transaction():
                    homes.hear_notes(peer, notes)
            if homes.task(peer, task.id).attempt != task.attempt and chance.hits(500):
                return Outcome(fault="stopped", for_good=True)
            if chance.hits(200):
                _hand_in(peer, task)
        fate = 9 if self.calm else chance.below(10)
        if fate == 0:
            return Outcome(fault="halted", rest_ms=0)
        if fate == 1:
            return Outcome(fault="rests", rest_ms=peer.clock.wall_ms() + chance.below(HOUR_MS))
        handed_in = homes.task(peer, task.id).result  # as `peer.worker.agent` does
        if fate < 5 and handed_in is None:
            return Outcome(fault="it failed", for_good=fate == 4 and chance.hits(300))
        return Outcome(result=handed_in or _result(peer, task))

    # ----------------------------------------------------------------------------- the promises

    def _read(self) -> dict[int, Task]:
        return {one.n: one for one in homes.tasks(self._home, *OVER, *queue.OPEN_STATES)}

    def _look(self, kind: str) -> None:
        """What a commit changed, and whether it may."""
        now = self._read()
        for n, task in sorted(now.items()):
            before = self._rows.get(n)
            if before != task:
                self.tell(f"{kind}: {_shown(before) if before else 'new'} → {_shown(task)}")
                self._judge(kind, before, task, now)
        if missing := self._rows.keys() - now.keys():
            raise BrokenError(f"{missing} vanished")
        self._rows = now

    def _judge(self, kind: str, before: Task | None, task: Task, now: dict[int, Task]) -> None:
        if before is None:
            return
        if before.state == "done" and before._replace(waits=task.waits) != task:
            raise BrokenError(f"{_shown(before)} was done, and became {_shown(task)}")
        change = before.state, task.state
        if kind in ("worker", "tick") and before.state != task.state and change not in _BY_WORKERS:
            raise BrokenError(f"a worker made {_shown(task)} of {_shown(before)}")
        if task.attempt != before.attempt + (change == ("open", "running")):
            raise BrokenError(f"{_shown(before)} became {_shown(task)}")
        if change == ("open", "running"):
            self._judge_order(task, now)
        if task.result is not None and task.method == AGENT and task.result != _result(None, task):
            raise BrokenError(f"{_shown(task)} has the result of another attempt")
        self._judge_tries(before, task)

    def _judge_tries(self, before: Task, task: Task) -> None:
        """A worker gives up after so many attempts that failed or were cut off, no sooner."""
        ended = self._ended.setdefault(task.n, [])
        if before.state in ("failed", "cancelled"):
            ended.clear()
        if before.state == "running" != task.state:
            ended.append(task.why)
        tries = ended.count("it failed")
        cuts = ended.count("interrupted") + 1
        gave_up = ended[-1:] == [f"it was interrupted {cuts_max} times"]
        if tries > tries_max or cuts > cuts_max or (gave_up and cuts < cuts_max):
            raise BrokenError(f"{_shown(task)} had attempts that ended like this: {ended}")

    def _judge_order(self, task: Task, now: dict[int, Task]) -> None:
        fine = OVER if task.method == "aggregate" else ("done",)
        for one in homes.awaited_by(self._home, task):
            if now[one.n].state not in fine:
                raise BrokenError(f"{_shown(task)} began before {_shown(one)}")


def _accept(task: Task, peer: Context) -> None:
    queue.accept(peer, task.id)


def _want_three(peer: Context) -> None:
    """An agent's, which its owner looks at, a plain one, and a report of both."""
    first = queue.add(peer, "think", key=THREE[0], options=Options(review=True))
    second = queue.add(peer, "noop", key=THREE[1])
    after = [first.id, second.id]
    queue.add(peer, "report", method="aggregate", key=THREE[2], after=after)
    starting.start_worker(peer)


def _shown(task: Task) -> str:
    said = f"{task.result}"[:60].replace("\n", " ")
    return (
        f"{task.n} {task.method} {task.state}:{task.attempt} tries {task.tries} waits {task.waits}"
        f" until {task.not_before} since {task.since} [{said}] {task.why}"
    )


def _tick(peer: Context) -> None:
    """The end of a tick."""
    if homes.is_work_left(peer):
        starting.start_worker(peer)


def _result(peer: Context | None, task: Task) -> str:
    return f"result of {task.id}:{task.attempt}"


def _hand_in(peer: Context, task: Task) -> None:
    with peer.home.transaction():
        homes.hand_in(peer, task, _result(peer, task), "{}")


def play(seed: int, dies_at: int | None = None) -> World:
    """A world after its story, without its files; BrokenError where a promise was not kept."""
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="workers-", dir=memory) as folder:
        world = World(seed, folder, dies_at)
        world.play()
        return world


if __name__ == "__main__":
    print("\n".join(play(int(sys.argv[1])).story))
