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
from peer.simulation.faulty_share import Killed
from peer.simulation.machine import VirtualClock
from peer.simulation.rng import SeededRng
from peer.storage import Home
from peer.storage.database import Database
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import launcher, queue
from peer.worker import loop
from peer.worker.attempt import format_attempt_id
from peer.worker.methods import make_task_runner
from peer.worker.outcome import AttemptOutcome
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.errors import SomaError
from soma_protocol.records import replace
from soma_protocol.tasks import AGENT, BUILTIN_METHODS, FINISHED_STATES, MAX_ATTEMPTS
from tests.support import homes
from tests.support.network import Network

MINUTE_MS = 60_000
CLOCK_JUMPS_MS = (5_000, 90_000, HOUR_MS, DAY_MS, 3 * 365 * DAY_MS)
TASK_KEYS = ("first", "second", "third")
MAX_INTERRUPTIONS = 5  # instead of 20, which chance would never reach
_EVENTS = 250
_MAX_QUIET_STEPS = 20_000
_WORKER_TRANSITIONS = {
    ("waiting", "open"),
    ("open", "running"),
    ("running", "waiting"),
    ("running", "done"),
    ("running", "review"),
    ("running", "failed"),
    ("waiting", "failed"),
}

Job = Callable[[Context], object]


class TaskInvariantError(AssertionError):
    """A promise about tasks was not kept."""


class SimulatedProcess(Thread):
    """One process of the machine; `job` is what it is at, and `kind` says who wants that."""

    def __init__(self, world: World) -> None:
        super().__init__(daemon=True)
        self._world = world
        self._turn = Semaphore(0)
        self._yielded = Semaphore(0)
        self._error: BaseException | None = None
        self.kind = ""
        self.job: Job | None = None
        self.wakes_ms = 0
        self.killed = self.wrote = self.synced = False
        self.start()

    def resume(self) -> None:
        """Let it come to its next step, or to its end."""
        self._turn.release()
        self._yielded.acquire()
        if self._error is not None:
            raise self._error

    def kill(self) -> None:
        """It dies where it stands."""
        self.killed = True
        if self.is_alive():
            self.resume()
            self.join()

    def step(self, ms: int = 0) -> None:
        """Wait for its turn, at least so long: others do something meanwhile."""
        if not self.killed:
            self.wakes_ms = self._world.true_ms + ms
            self._yielded.release()
            self._turn.acquire()
        if self.killed:
            raise Killed

    def run(self) -> None:
        self._turn.acquire()
        try:
            with self._world.open_context(self) as peer:
                while True:
                    if self.job is not None:
                        with suppress(SomaError):  # a full disk, or a command that fits no more
                            self.job(peer)
                        self.job = None
                    self.step()
        except Killed:
            self.killed = True
        except BaseException as error:  # noqa: BLE001 - is raised where the world waits
            self._error = error
            self.killed = True
        finally:
            self._yielded.release()


class _Database(Database):
    """A connection of one process, which passes steps and may find the disk full."""

    world: World
    process: SimulatedProcess

    @contextmanager
    def transaction(self, *, durable: bool = True) -> Iterator[None]:
        self.process.step()
        room = 1 if self.world.disk_full else 1 << 30  # pages; SQLite keeps those that are there
        self._connection.execute(f"PRAGMA max_page_count = {room}")
        with super().transaction(durable=durable):
            yield
            self.world.pass_commit(self.process)
        self.process.wrote = True
        self.process.synced |= durable
        self.world.pass_commit(self.process)
        self.process.step()


@lru_cache(maxsize=1)
def _get_template_context() -> Context:
    return Network(("core",)).peers["core"]


class World:
    """A machine with one peer below `folder`.

    `dies_at`: nothing is done to it, but that a process dies at this commit (counted from 1, each
    just before and just after it), and its owner wants three tasks.
    """

    def __init__(self, seed: int, folder: str, dies_at: int | None = None) -> None:
        self.rng = SeededRng("workers", seed)
        self.true_ms = 0
        self.disk_full = False
        self.quiet = False
        self.commits = 0
        self.clock = VirtualClock(lambda: self.true_ms)
        self._dies_at = dies_at
        self._folder = os.path.join(folder, "peers", "core.lab.eu.abcdefgh")
        os.makedirs(self._folder)
        self._path = os.path.join(self._folder, "home.db")
        homes.back_up(_get_template_context(), self._path)
        self._home = Home(Database(self._path))
        self._processes: list[SimulatedProcess] = []
        self._process_count = self._next_tick_ms = 0
        self._rows: dict[int, Task] = {}  # as they were at the last look
        self._durable: tuple[bytes, dict[int, list[str]]] | None = None
        self._started_attempts: dict[str, Task] = {}  # every attempt that an agent was at
        self._end_reasons: dict[
            int, list[str]
        ] = {}  # why its attempts ended, since its owner asked
        self.event_log: list[str] = []

    # ----------------------------------------------------------------------------- the machine

    @contextmanager
    def open_context(self, process: SimulatedProcess) -> Iterator[Context]:
        """The peer as a new process opens it."""
        database = _Database(self._path)
        database.world = self
        database.process = process
        self._process_count += 1
        try:
            yield replace(
                _get_template_context(),
                home=Home(database),
                clock=self.clock,
                folder=self._folder,
                last_polled_ms={},
                entropy=self.rng.fork("entropy", self._process_count),
            )
        finally:
            database.close()

    def pass_commit(self, process: SimulatedProcess) -> None:
        """Just before or just after a commit."""
        self.commits += 1
        if self._dies_at is None:
            dies = not self.quiet and self.rng.fork("dies", self.commits).roll_permille(15)
        else:
            dies = self.commits == self._dies_at
        if dies:
            self.log(f"{process.kind} dies at commit {self.commits}")
            process.killed = True
            raise Killed

    def start_job(self, kind: str, job: Job) -> None:
        """A process does something."""
        self._processes = [one for one in self._processes if not one.killed]
        free = next((one for one in self._processes if one.job is None), None)
        if free is None:
            free = SimulatedProcess(self)
            self._processes.append(free)
        free.kind = kind
        free.job = job
        free.wakes_ms = self.true_ms

    def log(self, text: str) -> None:
        """Keep what happened, for whoever replays it."""
        self.event_log.append(f"{self.clock.wall_ms()}: {text}")

    @contextmanager
    def _patch_product(self) -> Iterator[None]:
        """Pauses take no time, and what would start a process starts one of this world."""

        def pause(ms: int) -> None:
            process = current_thread()
            assert isinstance(process, SimulatedProcess)
            process.step(ms + self.rng.randrange(5 * MINUTE_MS))

        def start(*words: object, **more: object) -> SimpleNamespace:
            self.start_job("worker", lambda peer: loop.run_worker(peer, self._make_executor))
            return SimpleNamespace(poll=lambda: 0)

        with (
            mock.patch.object(loop, "pause", pause),
            mock.patch.object(loop, "end_left"),
            mock.patch.object(queue, "cuts_max", MAX_INTERRUPTIONS),
            mock.patch.object(launcher, "subprocess", SimpleNamespace(Popen=start, DEVNULL=None)),
        ):
            yield

    # ----------------------------------------------------------------------------- the story

    def run(self) -> None:
        """Everything that can happen, then quiet days; BrokenError where a promise was not kept."""
        try:
            with self._patch_product():
                if self._dies_at is None:
                    for number in range(_EVENTS):
                        self._apply_random_event(self.rng.fork("event", number))
                        self._run_steps(4)
                self.quiet = True
                while self._dies_at is not None and len(self._rows) < len(TASK_KEYS):
                    self.start_job("owner", _submit_three_tasks)  # typed again where that died
                    self._run_steps(40)
                self._drain_tasks()
        except BaseException as error:
            raise TaskInvariantError(
                "\n".join([*self.event_log[-30:], f"{type(error).__name__}: {error}"])
            ) from error
        finally:
            for one in self._processes:
                one.kill()
            self._home.close()

    def list_task_states(self) -> list[str]:
        """What became of the tasks, in the order in which they were added."""
        return [task.state for _, task in sorted(self._rows.items())]

    def _apply_random_event(self, rng: SeededRng) -> None:
        """What is done to the machine, and by its owner."""
        what = rng.randrange(100)
        if what < 35:
            self.start_job("owner", self._draw_user_job(rng))
        elif what < 40:
            self.clock.offset_ms += rng.choice(CLOCK_JUMPS_MS) * rng.choice((-1, 1))
            self.log("the clock is set")
        elif what < 43:
            self.disk_full = not self.disk_full
            self.log("the disk is full" if self.disk_full else "the disk has room")
        elif what < 46 and self._processes:
            one = rng.choice(self._processes)
            self.log(f"{one.kind} is killed")
            one.kill()
        elif what < 47:
            self._reboot(power_cut=rng.roll_permille(700))
        elif what < 55:
            self.true_ms += rng.randrange(3 * HOUR_MS)

    def _reboot(self, *, power_cut: bool) -> None:
        """Everything on the machine ends; `lost`: and what had not reached the disk is gone."""
        self.log("the power goes" if power_cut else "the machine begins anew")
        for one in self._processes:
            one.kill()
        self.clock.reboot()
        if power_cut and self._durable is not None:
            image, self._end_reasons = self._durable
            self._home.close()  # the last connection takes the log with it
            Path(self._path).write_bytes(image)
            self._home = Home(Database(self._path))
            self._rows = self._read_tasks()
            self._started_attempts = {
                name: task
                for name, task in self._started_attempts.items()
                if task.row_id in self._rows and task.attempt <= self._rows[task.row_id].attempt
            }

    def _run_steps(self, steps: int = 1) -> None:
        """So many times one step of one process; where all sleep, time passes."""
        for _ in range(steps):
            self._step()

    def _step(self) -> None:
        if self.true_ms >= self._next_tick_ms:
            self._next_tick_ms = self.true_ms + 30 * MINUTE_MS
            self.start_job("tick", _finish_tick)
        busy = [one for one in self._processes if one.job is not None and not one.killed]
        ready = [one for one in busy if one.wakes_ms <= self.true_ms]
        if not ready:
            self.true_ms = min([self._next_tick_ms, *(one.wakes_ms for one in busy)])
            return
        self.true_ms += self.rng.randrange(1_000)
        process = self.rng.choice(ready)
        process.resume()
        if process.wrote:
            self._check_commit(process.kind)
            if process.synced:
                self._durable = (
                    homes.serialize_database(self._home),
                    {n: why[:] for n, why in self._end_reasons.items()},
                )
            process.wrote = process.synced = False

    def _drain_tasks(self) -> None:
        """Nothing more is done to the machine: whatever can be done is done within two days."""
        self.disk_full = False
        self.log("calm")
        until = self.true_ms + 2 * DAY_MS
        for _ in range(_MAX_QUIET_STEPS):
            left = [one for one in self._rows.values() if not self._is_settled(one)]
            if not left or self.true_ms > until:
                break
            for one in left:
                if one.state == "review":
                    self.start_job("owner", partial(_accept_task, one))
            self._run_steps()
        if left:
            raise TaskInvariantError(f"nobody does {[_describe_task(one) for one in left]}")

    def _is_settled(self, task: Task) -> bool:
        if task.state == "scheduled":
            return task.not_before_ms <= self.clock.wall_ms() + DAY_MS + HOUR_MS
        return task.state in FINISHED_STATES

    def _draw_user_job(self, rng: SeededRng) -> Job:
        """What the owner types, or an agent that nobody watches any more hands in."""
        known = list(self._rows.values())
        if not known or rng.roll_permille(400):
            return self._draw_submit_job(rng, known)
        task = rng.choice(known)
        what = rng.randrange(6)
        if what == 0 and self._started_attempts:
            late = rng.choice(list(self._started_attempts.values()))
            return lambda peer: _submit_result(peer, late)
        if what == 1:
            return lambda peer: queue.cancel_task(peer, task.id)
        if what == 2:
            return lambda peer: queue.add_note(peer, task.id, "do it well")
        if what == 3:
            return lambda peer: queue.accept_result(peer, task.id)
        if what == 4:
            return lambda peer: queue.return_result(peer, task.id, "not good enough")
        return lambda peer: queue.retry_task(peer, task.id)

    def _draw_submit_job(self, rng: SeededRng, tasks: list[Task]) -> Job:
        after = [one.id for one in rng.sample(tasks, min(len(tasks), rng.randrange(3)))]
        method = rng.choice((AGENT, AGENT, AGENT, "noop", "aggregate" if after else "echo"))
        every = "0 7 * * *" if rng.roll_permille(50) else ""
        options = TaskOptions(review=rng.roll_permille(200) and method == AGENT, every=every)
        key = f"key {rng.randrange(6)}" if rng.roll_permille(300) else None
        text = "word " * rng.choice((1, 20, 700))
        priority = rng.randrange(5)

        def add(peer: Context) -> None:
            task = queue.add_task(
                peer,
                text,
                method=method,
                options=options,
                key=key,
                priority=priority,
                after=() if every else after,
            )
            if homes.get_task(peer, task.id).key != key:
                raise TaskInvariantError(f"{key} is not the key of {_describe_task(task)}")
            launcher.start_worker(peer)

        return add

    # ----------------------------------------------------------------------------- its agents

    def _make_executor(self, slot: int) -> loop.TaskRunner:
        plain = make_task_runner(slot)

        def do(peer: Context, task: Task) -> AttemptOutcome:
            return (
                plain(peer, task) if task.method in BUILTIN_METHODS else self._run_agent(peer, task)
            )

        return do

    def _run_agent(self, peer: Context, task: Task) -> AttemptOutcome:
        """Some turns, notes that are heard, and a result, a fault, or none of it."""
        name = format_attempt_id(peer, task)
        process = current_thread()
        assert isinstance(process, SimulatedProcess)
        if name in self._started_attempts:
            raise TaskInvariantError(f"{name} begins twice")
        self._started_attempts[name] = task
        chance = self.rng.fork(name)
        for _ in range(chance.randrange(4)):
            process.step(chance.randrange(20 * MINUTE_MS))
            if notes := homes.list_task_notes(peer, task, undelivered=True):
                with peer.home.transaction():
                    homes.mark_notes_delivered(peer, notes)
            if homes.get_task(peer, task.id).attempt != task.attempt and chance.roll_permille(500):
                return AttemptOutcome(error="stopped", is_permanent=True)
            if chance.roll_permille(200):
                _submit_result(peer, task)
        fate = 9 if self.quiet else chance.randrange(10)
        if fate == 0:
            return AttemptOutcome(error="halted", retry_at_ms=0)
        if fate == 1:
            return AttemptOutcome(
                error="rests", retry_at_ms=peer.clock.wall_ms() + chance.randrange(HOUR_MS)
            )
        handed_in = homes.get_task(peer, task.id).result  # as `peer.worker.agent_session` does
        if fate < 5 and handed_in is None:
            return AttemptOutcome(
                error="it failed", is_permanent=fate == 4 and chance.roll_permille(300)
            )
        return AttemptOutcome(result=handed_in or _format_result(peer, task))

    # ----------------------------------------------------------------------------- the promises

    def _read_tasks(self) -> dict[int, Task]:
        return {
            one.row_id: one
            for one in homes.list_tasks(self._home, *FINISHED_STATES, *queue.OPEN_STATES)
        }

    def _check_commit(self, kind: str) -> None:
        """What a commit changed, and whether it may."""
        now = self._read_tasks()
        for n, task in sorted(now.items()):
            before = self._rows.get(n)
            if before != task:
                self.log(
                    f"{kind}: {_describe_task(before) if before else 'new'} → {_describe_task(task)}"
                )
                self._check_transition(kind, before, task, now)
        if missing := self._rows.keys() - now.keys():
            raise TaskInvariantError(f"{missing} vanished")
        self._rows = now

    def _check_transition(
        self, kind: str, before: Task | None, task: Task, tasks: dict[int, Task]
    ) -> None:
        if before is None:
            return
        if (
            before.state == "done"
            and before._replace(open_dependencies=task.open_dependencies) != task
        ):
            raise TaskInvariantError(
                f"{_describe_task(before)} was done, and became {_describe_task(task)}"
            )
        change = before.state, task.state
        if (
            kind in ("worker", "tick")
            and before.state != task.state
            and change not in _WORKER_TRANSITIONS
        ):
            raise TaskInvariantError(
                f"a worker made {_describe_task(task)} of {_describe_task(before)}"
            )
        if task.attempt != before.attempt + (change == ("open", "running")):
            raise TaskInvariantError(f"{_describe_task(before)} became {_describe_task(task)}")
        if change == ("open", "running"):
            self._check_dependencies(task, tasks)
        if (
            task.result is not None
            and task.method == AGENT
            and task.result != _format_result(None, task)
        ):
            raise TaskInvariantError(f"{_describe_task(task)} has the result of another attempt")
        self._check_retry_limits(before, task)

    def _check_retry_limits(self, before: Task, task: Task) -> None:
        """A worker gives up after so many attempts that failed or were cut off, no sooner."""
        ended = self._end_reasons.setdefault(task.row_id, [])
        if before.state in ("failed", "cancelled"):
            ended.clear()
        if before.state == "running" != task.state:
            ended.append(task.reason)
        tries = ended.count("it failed")
        cuts = ended.count("interrupted") + 1
        gave_up = ended[-1:] == [f"it was interrupted {MAX_INTERRUPTIONS} times"]
        if (
            tries > MAX_ATTEMPTS
            or cuts > MAX_INTERRUPTIONS
            or (gave_up and cuts < MAX_INTERRUPTIONS)
        ):
            raise TaskInvariantError(
                f"{_describe_task(task)} had attempts that ended like this: {ended}"
            )

    def _check_dependencies(self, task: Task, tasks: dict[int, Task]) -> None:
        fine = FINISHED_STATES if task.method == "aggregate" else ("done",)
        for one in homes.list_dependencies(self._home, task):
            if tasks[one.row_id].state not in fine:
                raise TaskInvariantError(
                    f"{_describe_task(task)} began before {_describe_task(one)}"
                )


def _accept_task(task: Task, peer: Context) -> None:
    queue.accept_result(peer, task.id)


def _submit_three_tasks(peer: Context) -> None:
    """An agent's, which its owner looks at, a plain one, and a report of both."""
    first = queue.add_task(peer, "think", key=TASK_KEYS[0], options=TaskOptions(review=True))
    second = queue.add_task(peer, "noop", key=TASK_KEYS[1])
    after = [first.id, second.id]
    queue.add_task(peer, "report", method="aggregate", key=TASK_KEYS[2], after=after)
    launcher.start_worker(peer)


def _describe_task(task: Task) -> str:
    said = f"{task.result}"[:60].replace("\n", " ")
    return (
        f"{task.row_id} {task.method} {task.state}:{task.attempt} tries {task.failed_attempts} waits {task.open_dependencies}"
        f" until {task.not_before_ms} since {task.since_ms} [{said}] {task.reason}"
    )


def _finish_tick(peer: Context) -> None:
    """The end of a tick."""
    if homes.has_unfinished_tasks(peer):
        launcher.start_worker(peer)


def _format_result(peer: Context | None, task: Task) -> str:
    return f"result of {task.id}:{task.attempt}"


def _submit_result(peer: Context, task: Task) -> None:
    with peer.home.transaction():
        homes.submit_result(peer, task, _format_result(peer, task), "{}")


def run_world(seed: int, dies_at: int | None = None) -> World:
    """A world after its story, without its files; BrokenError where a promise was not kept."""
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="workers-", dir=memory) as folder:
        world = World(seed, folder, dies_at)
        world.run()
        return world


if __name__ == "__main__":
    print("\n".join(run_world(int(sys.argv[1])).event_log))
