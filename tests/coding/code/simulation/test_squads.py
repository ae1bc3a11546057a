"""Tests that squads finish each task exactly once under simulated faults.

The invariants are in `tests.coding.code.simulation.checkers.tasks`. `make sim` runs 100 seeds
and `make test-slow` runs 10.
"""

from __future__ import annotations

import os
from collections import Counter
from dataclasses import replace

import pytest

from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.run import run_simulation
from tests.simulation.simulator.scenario import load_scenario

SCENARIO = "squad"
BATCH = 10


@pytest.mark.costly
def test_squad_finishes_each_task_once_despite_faults() -> None:
    """TEAM-40, TEAM-42, TEAM-43."""
    result = run_simulation(Plan(load_scenario(SCENARIO), 1, ticks=12))
    assert not result.violations
    assert result.injected_faults
    assert result.totals["agents_rounds"] > 10


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, int(os.environ.get("SEEDS", BATCH)), BATCH))
@pytest.mark.integration
def test_squad_finishes_each_task_once_and_rarely_duplicates_work_under_random_faults(
    first: int,
) -> None:
    """TEAM-40, TEAM-42, TEAM-43."""
    base = load_scenario(SCENARIO)
    random_faults = load_scenario("random-faults")
    scenario = replace(
        base, peers=random_faults.peers, faults=random_faults.faults, drive=random_faults.drive
    )
    # Hostile members stay hostile in the quiet phase, and each attempt on one costs a lease.
    results = [
        run_simulation(Plan(scenario, seed, quiet=36)) for seed in range(first, first + BATCH)
    ]
    assert not [result.violations for result in results if result.violations]
    totals = sum((Counter(result.totals) for result in results), Counter[str]())
    assert totals["agents_rounds_double"] * 20 < totals["agents_rounds"]
    assert totals["tasks_stopped"] > 0
    assert totals["agents_at_limit"] > 0
