"""A deterministic simulation of task workers, their user and a clock on one machine.

It runs the product's code from `peer do` down to the database file, with scripted agents. Each
process is a thread that runs only while the world waits for it, one step at a time. Steps occur
before and after each transaction and at each pause. A process can be killed at any step, including
just before COMMIT. A power cut rolls back to the last durable commit.

The world checks the changes after every commit, and checks that all tasks finish once the faults
stop. `python -m tests.coding.code.simulation.worker_world SEED` prints the events of one
seed. Real agents are tested in `tests.engines.programs`.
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

from peer.coding.tasks.dispatch import launcher
from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.lifecycle.states import OPEN_STATES
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import NO_METADATA, Task
from peer.coding.tasks.wire.tasks import AGENT, BUILTIN_METHODS, FINISHED_STATES, MAX_ATTEMPTS
from peer.coding.tasks.worker import loop
from peer.coding.tasks.worker.attempt import format_attempt_id
from peer.coding.tasks.worker.methods import make_task_runner
from peer.engines import environment as user_environment
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.storage.database import Database
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.errors import SomaError
from soma_protocol.records import replace
from tests.simulation.simulator.drive import Killed
from tests.simulation.simulator.machine import VirtualClock
from tests.simulation.simulator.rng import SeededRng
from tests.support.homes import tasks as homes
from tests.support.network import Network
from tests.support.tasks import commands, submit

MINUTE_MS = 60_000
CLOCK_JUMPS_MS = (5_000, 90_000, HOUR_MS, DAY_MS, 3 * 365 * DAY_MS)
TASK_KEYS = ("first", "second", "third")
MAX_INTERRUPTIONS = 5  # The real limit of 20 would never be reached at random.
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

Job = Callable[[LocalPeer], object]


class TaskInvariantError(AssertionError):
    """An invariant of the task queue was violated."""


class SimulatedProcess(Thread):
    """A thread that stands in for a process; `kind` says on whose behalf it runs `job`."""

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
        """Run the process until its next step or its end."""
        self._turn.release()
        self._yielded.acquire()
        if self._error is not None:
            raise self._error

    def kill(self) -> None:
        """Kill the process at its current step."""
        self.killed = True
        if self.is_alive():
            self.resume()
            self.join()

    def step(self, ms: int = 0) -> None:
        """Yield to the world and stay suspended for at least `ms` simulated milliseconds."""
        if not self.killed:
            self.wakes_ms = self._world.true_ms + ms
            self._yielded.release()
            self._turn.acquire()
        if self.killed:
            raise Killed

    def run(self) -> None:
        self._turn.acquire()
        try:
            with self._world.open_local_peer(self) as peer:
                while True:
                    if self.job is not None:
                        # The disk is full, or the command no longer applies.
                        with suppress(SomaError):
                            self.job(peer)
                        self.job = None
                    self.step()
        except Killed:
            self.killed = True
        except BaseException as error:  # noqa: BLE001 - re-raised by `resume`
            self._error = error
            self.killed = True
        finally:
            self._yielded.release()


class _Database(Database):
    """One process's database connection, which passes steps and can simulate a full disk."""

    world: World
    process: SimulatedProcess

    @contextmanager
    def transaction(self, *, durable: bool = True) -> Iterator[None]:
        self.process.step()
        max_pages = 1 if self.world.disk_full else 1 << 30  # SQLite keeps the existing pages.
        self._connection.execute(f"PRAGMA max_page_count = {max_pages}")
        with super().transaction(durable=durable):
            yield
            self.world.pass_commit(self.process)
        self.process.wrote = True
        self.process.synced |= durable
        self.world.pass_commit(self.process)
        self.process.step()


@lru_cache(maxsize=1)
def _get_template_peer() -> LocalPeer:
    return Network(("core",)).peers["core"]


class World:
    """A simulated machine with one peer whose home is under `folder`.

    If `dies_at` is set, there are no random events. The user submits three tasks and a process is
    killed at that commit point, counted from 1 with one point before and one after each commit.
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
        homes.back_up(_get_template_peer(), self._path)
        self._home = Home(Database(self._path))
        self._processes: list[SimulatedProcess] = []
        self._process_count = self._next_tick_ms = 0
        self._rows: dict[int, Task] = {}  # The tasks as of the last check.
        self._durable: tuple[bytes, dict[int, list[str]]] | None = None
        self._started_attempts: dict[str, Task] = {}  # Every attempt that an agent has started.
        # The reasons why each task's attempts ended, since the user last submitted or retried it.
        self._end_reasons: dict[int, list[str]] = {}
        self.event_log: list[str] = []

    # ----------------------------------------------------------------------------- the machine

    @contextmanager
    def open_local_peer(self, process: SimulatedProcess) -> Iterator[LocalPeer]:
        """Open the peer as a new process would, with its own database connection."""
        database = _Database(self._path)
        database.world = self
        database.process = process
        self._process_count += 1
        try:
            yield replace(
                _get_template_peer(),
                home=Home(database),
                clock=self.clock,
                folder=self._folder,
                last_polled_ms={},
                entropy=self.rng.fork("entropy", self._process_count),
            )
        finally:
            database.close()

    def pass_commit(self, process: SimulatedProcess) -> None:
        """Count a point just before or after a commit, and possibly kill the process there."""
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
        """Give a job to an idle process, starting a new one if necessary."""
        self._processes = [process for process in self._processes if not process.killed]
        idle = next((process for process in self._processes if process.job is None), None)
        if idle is None:
            idle = SimulatedProcess(self)
            self._processes.append(idle)
        idle.kind = kind
        idle.job = job
        idle.wakes_ms = self.true_ms

    def log(self, text: str) -> None:
        """Append an event to the log that is shown when a seed fails."""
        self.event_log.append(f"{self.clock.wall_ms()}: {text}")

    @contextmanager
    def _patch_product(self) -> Iterator[None]:
        """Make the product pause in simulated time and start simulated processes."""

        def pause(ms: int) -> None:
            process = current_thread()
            assert isinstance(process, SimulatedProcess)
            process.step(ms + self.rng.randrange(5 * MINUTE_MS))

        def start(*args: object, **kwargs: object) -> SimpleNamespace:
            self.start_job("worker", lambda peer: loop.run_worker(peer, self._make_executor))
            return SimpleNamespace(poll=lambda: 0)

        with (
            mock.patch.object(loop, "sleep_ms", pause),
            mock.patch("peer.coding.tasks.worker.fault_handling.sleep_ms", pause),
            mock.patch.object(loop, "kill_leftover_processes"),
            mock.patch("peer.platform.sleep.SleepInhibitor.acquire"),
            mock.patch(
                "peer.coding.tasks.dispatch.launcher.is_inhibitor_installed", return_value=False
            ),
            mock.patch.object(transitions, "MAX_INTERRUPTIONS", MAX_INTERRUPTIONS),
            mock.patch.object(user_environment, "start_background_process", start),
        ):
            yield

    # ----------------------------------------------------------------------------- events

    def run(self) -> None:
        """Apply random events, then let all tasks finish.

        Raises:
            TaskInvariantError: An invariant was violated.
        """
        try:
            with self._patch_product():
                if self._dies_at is None:
                    for number in range(_EVENTS):
                        self._apply_random_event(self.rng.fork("event", number))
                        self._run_steps(4)
                self.quiet = True
                while self._dies_at is not None and len(self._rows) < len(TASK_KEYS):
                    # The user retries if the command was killed.
                    self.start_job("owner", _submit_three_tasks)
                    self._run_steps(40)
                self._drain_tasks()
        except BaseException as error:
            raise TaskInvariantError(
                "\n".join([*self.event_log[-30:], f"{type(error).__name__}: {error}"])
            ) from error
        finally:
            for process in self._processes:
                process.kill()
            self._home.close()

    def list_task_states(self) -> list[str]:
        """Return the state of every task in the order of submission."""
        return [task.state for _, task in sorted(self._rows.items())]

    def _apply_random_event(self, rng: SeededRng) -> None:
        """Apply one random user command or machine fault."""
        roll = rng.randrange(100)
        if roll < 35:
            self.start_job("owner", self._draw_user_job(rng))
        elif roll < 40:
            self.clock.offset_ms += rng.choice(CLOCK_JUMPS_MS) * rng.choice((-1, 1))
            self.log("the clock jumps")
        elif roll < 43:
            self.disk_full = not self.disk_full
            self.log("the disk is full" if self.disk_full else "the disk has space again")
        elif roll < 46 and self._processes:
            process = rng.choice(self._processes)
            self.log(f"{process.kind} is killed")
            process.kill()
        elif roll < 47:
            self._reboot(power_cut=rng.roll_permille(700))
        elif roll < 55:
            self.true_ms += rng.randrange(3 * HOUR_MS)

    def _reboot(self, *, power_cut: bool) -> None:
        """Kill all processes and reboot; a power cut also loses non-durable commits."""
        self.log("power cut" if power_cut else "reboot")
        for process in self._processes:
            process.kill()
        self.clock.reboot()
        if power_cut and self._durable is not None:
            image, self._end_reasons = self._durable
            self._home.close()  # Closing the last connection removes the WAL file.
            Path(self._path).write_bytes(image)
            self._home = Home(Database(self._path))
            self._rows = self._read_tasks()
            self._started_attempts = {
                name: task
                for name, task in self._started_attempts.items()
                if task.row_id in self._rows and task.attempt <= self._rows[task.row_id].attempt
            }

    def _run_steps(self, steps: int = 1) -> None:
        """Run single process steps, advancing the time whenever all processes are asleep."""
        for _ in range(steps):
            self._step()

    def _step(self) -> None:
        if self.true_ms >= self._next_tick_ms:
            self._next_tick_ms = self.true_ms + 30 * MINUTE_MS
            self.start_job("tick", _finish_tick)
        busy = [
            process for process in self._processes if process.job is not None and not process.killed
        ]
        ready = [process for process in busy if process.wakes_ms <= self.true_ms]
        if not ready:
            self.true_ms = min([self._next_tick_ms, *(process.wakes_ms for process in busy)])
            return
        self.true_ms += self.rng.randrange(1_000)
        process = self.rng.choice(ready)
        process.resume()
        if process.wrote:
            self._check_commit(process.kind)
            if process.synced:
                self._durable = (
                    homes.serialize_database(self._home),
                    {row_id: reasons[:] for row_id, reasons in self._end_reasons.items()},
                )
            process.wrote = process.synced = False

    def _drain_tasks(self) -> None:
        """Stop injecting faults and require every runnable task to finish within two days."""
        self.disk_full = False
        self.log("quiet phase")
        deadline_ms = self.true_ms + 2 * DAY_MS
        for _ in range(_MAX_QUIET_STEPS):
            unfinished = [task for task in self._rows.values() if not self._is_settled(task)]
            if not unfinished or self.true_ms > deadline_ms:
                break
            for task in unfinished:
                if task.state == "review":
                    self.start_job("owner", partial(_accept_task, task))
            self._run_steps()
        if unfinished:
            raise TaskInvariantError(
                f"tasks never finished: {[_describe_task(task) for task in unfinished]}"
            )

    def _is_settled(self, task: Task) -> bool:
        if task.state == "scheduled":
            return task.not_before_ms <= self.clock.wall_ms() + DAY_MS + HOUR_MS
        return task.state in FINISHED_STATES

    def _draw_user_job(self, rng: SeededRng) -> Job:
        """Draw a random user command, or a late result from an orphaned agent."""
        tasks = list(self._rows.values())
        if not tasks or rng.roll_permille(400):
            return self._draw_submit_job(rng, tasks)
        task = rng.choice(tasks)
        roll = rng.randrange(6)
        if roll == 0 and self._started_attempts:
            old_attempt = rng.choice(list(self._started_attempts.values()))
            return lambda peer: _submit_result(peer, old_attempt)
        if roll == 1:
            return lambda peer: commands.cancel_task(peer, task.id)
        if roll == 2:
            return lambda peer: commands.add_note(peer, task.id, "do it well")
        if roll == 3:
            return lambda peer: commands.accept_result(peer, task.id)
        if roll == 4:
            return lambda peer: commands.reject_result(peer, task.id, "not good enough")
        return lambda peer: commands.retry_task(peer, task.id)

    def _draw_submit_job(self, rng: SeededRng, tasks: list[Task]) -> Job:
        after = [
            dependency.id for dependency in rng.sample(tasks, min(len(tasks), rng.randrange(3)))
        ]
        method = rng.choice((AGENT, AGENT, AGENT, "noop", "aggregate" if after else "echo"))
        every = "0 7 * * *" if rng.roll_permille(50) else ""
        options = TaskOptions(review=rng.roll_permille(200) and method == AGENT, every=every)
        key = f"key {rng.randrange(6)}" if rng.roll_permille(300) else None
        text = "word " * rng.choice((1, 20, 700))
        priority = rng.randrange(5)

        def add(peer: LocalPeer) -> None:
            task = submit.add_task(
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

    # ----------------------------------------------------------------------------- agents

    def _make_executor(self, slot: int) -> loop.TaskRunner:
        run_builtin = make_task_runner(slot)

        def run_task(peer: LocalPeer, task: Task) -> AttemptOutcome:
            return (
                run_builtin(peer, task)
                if task.method in BUILTIN_METHODS
                else self._run_agent(peer, task)
            )

        return run_task

    def _run_agent(self, peer: LocalPeer, task: Task) -> AttemptOutcome:
        """Script an agent that reads notes for a few turns, then ends in a random way."""
        name = format_attempt_id(peer, task)
        process = current_thread()
        assert isinstance(process, SimulatedProcess)
        if name in self._started_attempts:
            raise TaskInvariantError(f"attempt {name} was started twice")
        self._started_attempts[name] = task
        rng = self.rng.fork(name)
        for _ in range(rng.randrange(4)):
            process.step(rng.randrange(20 * MINUTE_MS))
            if notes := homes.list_task_notes(peer, task, undelivered=True):
                with peer.home.transaction():
                    homes.mark_notes_delivered(peer, notes)
            if homes.get_task(peer, task.id).attempt != task.attempt and rng.roll_permille(500):
                return AttemptOutcome(error="stopped", is_permanent=True)
            if rng.roll_permille(200):
                _submit_result(peer, task)
        roll = 9 if self.quiet else rng.randrange(10)
        if roll == 0:
            return AttemptOutcome(error="halted", retry_at_ms=0)
        if roll == 1:
            return AttemptOutcome(
                error="rests", retry_at_ms=peer.clock.wall_ms() + rng.randrange(HOUR_MS)
            )
        submitted = homes.get_task(peer, task.id).result  # The real agent session does the same.
        if roll < 5 and submitted is None:
            return AttemptOutcome(
                error="it failed", is_permanent=roll == 4 and rng.roll_permille(300)
            )
        return AttemptOutcome(result=submitted or _format_result(peer, task))

    # ----------------------------------------------------------------------------- invariants

    def _read_tasks(self) -> dict[int, Task]:
        return {
            task.row_id: task
            for task in homes.list_tasks(self._home, *FINISHED_STATES, *OPEN_STATES)
        }

    def _check_commit(self, kind: str) -> None:
        """Log and validate every task change made by the last commit."""
        tasks = self._read_tasks()
        for row_id, task in sorted(tasks.items()):
            before = self._rows.get(row_id)
            if before != task:
                previous = _describe_task(before) if before else "new"
                self.log(f"{kind}: {previous} → {_describe_task(task)}")
                self._check_transition(kind, before, task, tasks)
        if missing := self._rows.keys() - tasks.keys():
            raise TaskInvariantError(f"{missing} vanished")
        self._rows = tasks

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
                f"a worker changed {_describe_task(before)} to {_describe_task(task)}"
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
        """Check that a task fails permanently exactly when it reaches a retry limit."""
        reasons = self._end_reasons.setdefault(task.row_id, [])
        if before.state in ("failed", "cancelled"):
            reasons.clear()
        if before.state == "running" != task.state:
            reasons.append(task.reason)
        failures = reasons.count("it failed")
        interruptions = reasons.count("interrupted") + 1
        gave_up = bool(reasons) and f"interrupted {MAX_INTERRUPTIONS} times" in reasons[-1]
        if (
            failures > MAX_ATTEMPTS
            or interruptions > MAX_INTERRUPTIONS
            or (gave_up and interruptions < MAX_INTERRUPTIONS)
        ):
            raise TaskInvariantError(
                f"{_describe_task(task)} violates its retry limits; attempts ended with {reasons}"
            )

    def _check_dependencies(self, task: Task, tasks: dict[int, Task]) -> None:
        allowed_states = FINISHED_STATES if task.method == "aggregate" else ("done",)
        for dependency in homes.list_dependencies(self._home, task):
            if tasks[dependency.row_id].state not in allowed_states:
                raise TaskInvariantError(
                    f"{_describe_task(task)} began before {_describe_task(dependency)}"
                )


def _accept_task(task: Task, peer: LocalPeer) -> None:
    commands.accept_result(peer, task.id)


def _submit_three_tasks(peer: LocalPeer) -> None:
    """Submit an agent task that needs review, a built-in task and a report that depends on both."""
    first = submit.add_task(peer, "think", key=TASK_KEYS[0], options=TaskOptions(review=True))
    second = submit.add_task(peer, "noop", key=TASK_KEYS[1])
    after = [first.id, second.id]
    submit.add_task(peer, "report", method="aggregate", key=TASK_KEYS[2], after=after)
    launcher.start_worker(peer)


def _describe_task(task: Task) -> str:
    result = f"{task.result}"[:60].replace("\n", " ")
    return (
        f"{task.row_id} {task.method} {task.state}:{task.attempt}"
        f" failures {task.failed_attempts} dependencies {task.open_dependencies}"
        f" until {task.not_before_ms} since {task.since_ms} [{result}] {task.reason}"
    )


def _finish_tick(peer: LocalPeer) -> None:
    """Start a worker if tasks remain, as the end of a tick does."""
    if homes.has_task_work(peer):
        launcher.start_worker(peer)


def _format_result(peer: LocalPeer | None, task: Task) -> str:
    return f"result of {task.id}:{task.attempt}"


def _submit_result(peer: LocalPeer, task: Task) -> None:
    with peer.home.transaction():
        homes.submit_result(peer, task, _format_result(peer, task), NO_METADATA)


def run_world(seed: int, dies_at: int | None = None) -> World:
    """Run one seeded world in a temporary folder and return it for inspection.

    Raises:
        TaskInvariantError: An invariant was violated.
    """
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="workers-", dir=memory) as folder:
        world = World(seed, folder, dies_at)
        world.run()
        return world


if __name__ == "__main__":
    print("\n".join(run_world(int(sys.argv[1])).event_log))
