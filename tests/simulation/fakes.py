"""Runs that nobody runs: outcomes made up for tests, some in functions that workers can import."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence

from peer.simulation import scenario
from peer.simulation.plan import Plan
from peer.simulation.results import InjectedFault, RoundStats, RunResult, Violation

EVERY_MS = 21_600_000


def make_scenario(peers: int = 5, ticks: int = 20, quiet: int = 6) -> scenario.Scenario:
    """A scenario without faults of its own."""
    text = f'about = "made up"\npeers = {peers}\nticks = {ticks}\nquiet = {quiet}'
    return scenario.parse_scenario(text, "made-up")


def make_violation(round: int, checker: str = "nothing-lost", who: str = "core") -> Violation:
    return Violation(checker, round * EVERY_MS, round, who, f"a message of {who} is gone")


def make_result(
    plan: Plan, fault_keys: Sequence[str] = (), violations: Sequence[Violation] = ()
) -> RunResult:
    """The outcome of a plan in which this happened; it ends with its first violation."""
    ticks, quiet = plan.count_rounds()
    names = plan.list_peer_names()
    last = min([ticks + quiet - 1, *(one.round for one in violations)])
    rounds = tuple(
        RoundStats(
            number=number,
            at_ms=number * EVERY_MS,
            quiet=number >= ticks,
            promised=number,
            under_way=0,
            ticks=len(names),
            calls=20,
            read_bytes=2_000,
            written_bytes=500,
            files=number,
            share_bytes=1_000,
            home_bytes=9_000,
            quarantined=0,
            problems=0,
            paused=0,
            health=dict.fromkeys(names, "." * len(names)),
        )
        for number in range(last + 1)
    )
    struck = tuple(
        InjectedFault(
            key, key.split(":")[2], int(key.split(":")[1]), 0, key.split(":")[0], "struck", None
        )
        for key in fault_keys
    )
    return RunResult(
        scenario=plan.scenario.name,
        about="made up",
        seed=plan.seed,
        names=names,
        ticks=ticks,
        quiet=quiet,
        every_ms=EVERY_MS,
        violations=tuple(violations),
        strikes=struck,
        answers={},
        rounds=rounds,
        waits=(1, 1, 2),
        totals={"promised": 3, "processed": 3},
        digest=f"{plan.seed:064}",
    )


def run_with_seeded_failures(plan: Plan) -> RunResult:
    """What workers play: it depends on the seed how they fare."""
    if plan.seed % 10 == 3:
        return make_result(plan, violations=[make_violation(2)])
    if plan.seed % 10 == 5:
        raise LookupError(f"seed {plan.seed} is more than I can bear")
    if plan.seed % 10 == 7:
        os._exit(9)
    return make_result(plan)


def run_with_hang(plan: Plan) -> RunResult:
    """Seed 2 never ends."""
    while plan.seed == 2:
        time.sleep(0.01)
    return make_result(plan)


def run_slowly(plan: Plan) -> RunResult:
    """For those who want to stop it."""
    time.sleep(0.2)
    return run_with_seeded_failures(plan) if plan.seed == 3 else make_result(plan)
