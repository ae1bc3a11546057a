"""Fake results and fake simulators; the latter are module-level so that workers can import them."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence

from tests.simulation.simulator import scenario
from tests.simulation.simulator.plan import (
    Plan,
    Scenario,
)
from tests.simulation.simulator.results import InjectedFault, RoundStats, RunResult, Violation

EVERY_MS = 21_600_000


def make_scenario(peers: int = 5, ticks: int = 20, quiet: int = 6) -> Scenario:
    """Return a minimal scenario without faults or traffic."""
    text = f'description = "made up"\npeers = {peers}\nticks = {ticks}\nquiet = {quiet}'
    return scenario.parse_scenario(text, "made-up")


def make_violation(round: int, checker: str = "nothing-lost", peer_name: str = "core") -> Violation:
    return Violation(
        checker, round * EVERY_MS, round, peer_name, f"a message of {peer_name} is gone"
    )


def make_result(
    plan: Plan, fault_keys: Sequence[str] = (), violations: Sequence[Violation] = ()
) -> RunResult:
    """Build a fake result with the given faults, ending at its first violation."""
    ticks, quiet = plan.count_rounds()
    names = plan.list_peer_names()
    last = min([ticks + quiet - 1, *(violation.round for violation in violations)])
    rounds = tuple(
        RoundStats(number=number, files=number, share_bytes=1_000, home_bytes=9_000)
        for number in range(last + 1)
    )
    faults = tuple(
        InjectedFault(
            key, key.split(":")[2], int(key.split(":")[1]), 0, key.split(":")[0], "injected"
        )
        for key in fault_keys
    )
    return RunResult(
        scenario=plan.scenario.name,
        seed=plan.seed,
        names=names,
        ticks=ticks,
        quiet=quiet,
        every_ms=EVERY_MS,
        violations=tuple(violations),
        injected_faults=faults,
        rounds=rounds,
        totals={},
        digest=f"{plan.seed:064}",
    )


def run_with_seeded_failures(plan: Plan) -> RunResult:
    """Fake a run that violates, raises or exits if its seed ends in 3, 5 or 7."""
    if plan.seed % 10 == 3:
        return make_result(plan, violations=[make_violation(2)])
    if plan.seed % 10 == 5:
        raise LookupError(f"seed {plan.seed} always raises")
    if plan.seed % 10 == 7:
        os._exit(9)
    return make_result(plan)


def run_with_hang(plan: Plan) -> RunResult:
    """Fake a run that never ends for seed 2."""
    while plan.seed == 2:
        time.sleep(0.01)
    return make_result(plan)


def run_slowly(plan: Plan) -> RunResult:
    """Fake a run that is slow enough to be interrupted."""
    time.sleep(0.2)
    return run_with_seeded_failures(plan) if plan.seed == 3 else make_result(plan)
