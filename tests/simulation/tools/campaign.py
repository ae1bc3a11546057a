"""Run many plans in parallel, each worker process taking one plan at a time.

Plans are isolated from each other. An exception, a dead worker or a timeout is recorded as the
result of that plan and does not end the campaign. Workers are spawned, so they inherit no state,
and they exit with the parent.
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

from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.results import RunResult, Violation

Simulator = Callable[[Plan], RunResult]

RUN_TIMEOUT_S = 900  # Longer than any scenario takes on a slow machine.
_POLL_INTERVAL_S = 1.0
_SPAWN = get_context("spawn")


@dataclass(frozen=True, slots=True)
class PlanResult:
    """The violations of one plan, and the traceback or reason if its run did not complete."""

    plan: Plan
    violations: tuple[Violation, ...] = ()
    trace: str = ""

    @property
    def ok(self) -> bool:
        """Whether the run completed without a violation."""
        return not self.violations and not self.trace

    @property
    def summary(self) -> str:
        """A one-line description of the first failure, or "" if there was none."""
        if self.violations:
            first = self.violations[0]
            return f"{first.checker}: {first.text}"
        return self.trace.strip().rpartition("\n")[2]


def run_plan(plan: Plan, run: Simulator) -> PlanResult:
    """Run one plan in this process, capturing any exception in the result."""
    try:
        return PlanResult(plan, run(plan).violations)
    except Exception:  # noqa: BLE001 - any exception is a result of this plan
        return PlanResult(plan, trace=traceback.format_exc())


def run_campaign(
    plans: Iterable[Plan],
    workers: int,
    on_done: Callable[[PlanResult], None],
    run: Simulator,
    timeout_s: float = RUN_TIMEOUT_S,
) -> None:
    """Run plans in worker processes and report each result as it finishes.

    An exception from `on_done`, or Ctrl-C, stops all workers and propagates.

    Args:
        plans: The plans, which are consumed lazily.
        workers: The number of worker processes.
        on_done: Called with each result.
        run: The simulator; it must be a module-level function so that it can be pickled.
        timeout_s: The time limit for one plan.
    """
    pending = iter(plans)
    pool: list[_Worker] = []
    try:
        for plan in islice(pending, workers):
            pool.append(_Worker(run))
            pool[-1].assign(plan)
        while busy := [worker for worker in pool if worker.plan is not None]:
            ready = connection.wait([worker.pipe for worker in busy], _POLL_INTERVAL_S)
            for worker in busy:
                timed_out = worker.elapsed_s() > timeout_s
                if worker.pipe not in ready and not timed_out:
                    continue
                result = (
                    worker.receive_result() if worker.pipe in ready else worker.time_out(timeout_s)
                )
                on_done(result)
                if not worker.process.is_alive():
                    pool.remove(worker)
                    pool.append(_Worker(run))
                for plan in islice(pending, 1):
                    next(candidate for candidate in pool if candidate.plan is None).assign(plan)
    finally:
        for worker in pool:
            worker.stop()


class _Worker:
    """A worker process and its current plan, which is None while it is idle."""

    def __init__(self, run: Simulator) -> None:
        self.pipe, child_end = _SPAWN.Pipe()
        self.process: BaseProcess = _SPAWN.Process(
            target=_serve_plans, args=(child_end, run), daemon=True
        )
        self.process.start()
        child_end.close()  # The pipe must report EOF if the worker dies.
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
            result = self.pipe.recv()
            assert isinstance(result, PlanResult)
            return result
        except EOFError, OSError:
            self.process.join()
            return PlanResult(plan, trace=f"the worker died with exit code {self.process.exitcode}")

    def time_out(self, timeout_s: float) -> PlanResult:
        assert self.plan is not None
        plan = self.plan
        self.plan = None
        self.stop()
        return PlanResult(plan, trace=f"the run did not end within {timeout_s:g} seconds")

    def stop(self) -> None:
        self.process.kill()
        self.process.join()
        self.pipe.close()


def _serve_plans(pipe: Connection, run: Simulator) -> None:
    # Ctrl-C reaches every process in the terminal, but only the parent handles it.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        while True:
            pipe.send(run_plan(pipe.recv(), run))
    except EOFError, BrokenPipeError:
        return  # The parent has exited.
