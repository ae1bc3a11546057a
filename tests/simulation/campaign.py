"""Many plans over all cores: each worker is a process that plays one plan after another.

Rules: what happens to one plan harms no other. A run that raises, a worker that dies and a run that
does not end are findings about their plan, never the end of the campaign. Workers are spawned, so
nothing of the first process leaks into them, and they end with it.
"""

from __future__ import annotations

import signal
import time
import traceback
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import islice
from multiprocessing import connection, get_context
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess

from peer.simulation.plan import Plan
from peer.simulation.results import RunResult, Violation

Simulator = Callable[[Plan], RunResult]

RUN_TIMEOUT_S = 900  # longer than any scenario may take, on a slow machine
_POLL_INTERVAL_S = 1.0
_SPAWN = get_context("spawn")


@dataclass(frozen=True, slots=True)
class PlanResult:
    """What became of a plan. `trace` says in the words of Python what ended it, else it is ""."""

    plan: Plan
    violations: tuple[Violation, ...] = ()
    trace: str = ""

    @property
    def ok(self) -> bool:
        """Whether it was played to its end and every checker was content."""
        return not self.violations and not self.trace

    @property
    def summary(self) -> str:
        """The first thing that was wrong, on one line; "" where nothing was."""
        if self.violations:
            first = self.violations[0]
            return f"{first.checker}: {first.text}"
        return self.trace.strip().rpartition("\n")[2]


def run_plan(plan: Plan, run: Simulator) -> PlanResult:
    """Play one plan in this process."""
    try:
        return PlanResult(plan, run(plan).violations)
    except Exception:  # noqa: BLE001 - whatever a run raises is a finding about its plan
        return PlanResult(plan, trace=traceback.format_exc())


def run_campaign(
    plans: Iterable[Plan],
    workers: int,
    on_done: Callable[[PlanResult], None],
    run: Simulator,
    timeout_s: float = RUN_TIMEOUT_S,
) -> None:
    """Play `plans`, taken one by one, and tell of each in the order they end.

    `run` has to be a function of a module. What `on_done` raises, and Ctrl-C, end all workers at
    once and go on to the caller.
    """
    todo = iter(plans)
    crew: list[_Worker] = []
    try:
        for plan in islice(todo, workers):
            crew.append(_Worker(run))
            crew[-1].assign(plan)
        while busy := [worker for worker in crew if worker.plan is not None]:
            ready = connection.wait([worker.pipe for worker in busy], _POLL_INTERVAL_S)
            for worker in busy:
                late = worker.elapsed_s() > timeout_s
                if worker.pipe not in ready and not late:
                    continue
                done = (
                    worker.receive_result() if worker.pipe in ready else worker.time_out(timeout_s)
                )
                on_done(done)
                if not worker.process.is_alive():
                    crew.remove(worker)
                    crew.append(_Worker(run))
                for plan in islice(todo, 1):
                    next(one for one in crew if one.plan is None).assign(plan)
    finally:
        for worker in crew:
            worker.stop()


class _Worker:
    """One process, and the plan it is playing; None while it waits."""

    def __init__(self, run: Simulator) -> None:
        self.pipe, theirs = _SPAWN.Pipe()
        self.process: BaseProcess = _SPAWN.Process(
            target=_serve_plans, args=(theirs, run), daemon=True
        )
        self.process.start()
        theirs.close()  # so that its death is the end of the pipe
        self.plan: Plan | None = None
        self._started_s = 0.0

    def assign(self, plan: Plan) -> None:
        self.plan = plan
        self._started_s = time.monotonic()
        self.pipe.send(plan)

    def elapsed_s(self) -> float:
        return time.monotonic() - self._started_s

    def receive_result(self) -> PlanResult:
        assert self.plan is not None
        plan = self.plan
        self.plan = None
        try:
            done = self.pipe.recv()
            assert isinstance(done, PlanResult)
            return done
        except (EOFError, OSError):
            self.process.join()
            return PlanResult(
                plan, trace=f"its process died with exit code {self.process.exitcode}"
            )

    def time_out(self, timeout_s: float) -> PlanResult:
        assert self.plan is not None
        plan = self.plan
        self.plan = None
        self.stop()
        return PlanResult(plan, trace=f"it did not end within {timeout_s:g} seconds")

    def stop(self) -> None:
        self.process.kill()
        self.process.join()
        self.pipe.close()


def _serve_plans(pipe: Connection, run: Simulator) -> None:
    # Ctrl-C reaches every process of the terminal; the first one decides.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        while True:
            pipe.send(run_plan(pipe.recv(), run))
    except (EOFError, BrokenPipeError):
        return  # the first process has ended
