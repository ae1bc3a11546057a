"""Tests that a night of repository tasks ends as merged code under simulated faults.

The invariants are in `tests.coding.code.simulation.checkers.night` and
`tests.coding.code.simulation.checkers.tasks`. `make sim` runs 100 seeds and `make test-slow`
runs 10. For 300:

    python -m tests.simulation soak --scenario night --seeds 300 --from 1
    python -m tests.simulation soak --scenario failover --seeds 300 --from 1
    python -m tests.simulation soak --scenario relay --seeds 300 --from 1
"""

from __future__ import annotations

import os
from collections import Counter

import pytest

from peer.coding.tasks.replication import promotion
from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.run import run_simulation
from tests.simulation.simulator.scenario import load_scenario

BATCH = 10


@pytest.mark.costly
def test_short_night_ends_with_every_task_merged_once() -> None:
    """TEAM-71, TEAM-73, TEAM-74, TEAM-75."""
    result = run_simulation(Plan(load_scenario("night"), 1, ticks=14))
    assert not result.violations
    assert result.injected_faults
    assert result.totals["merged_commits"] > 0


@pytest.mark.slow
@pytest.mark.parametrize("first", range(1, int(os.environ.get("SEEDS", BATCH)), BATCH))
@pytest.mark.integration
def test_no_task_is_lost_or_merged_twice_despite_takeovers_and_restores(first: int) -> None:
    """TEAM-71, TEAM-73, TEAM-74, TEAM-75, TEAM-76, TEAM-77."""
    scenario = load_scenario("night")
    results = [run_simulation(Plan(scenario, seed)) for seed in range(first, first + BATCH)]
    assert not [(result.seed, result.violations) for result in results if result.violations]
    totals = sum((Counter(result.totals) for result in results), Counter[str]())
    events = ("conflicts", "failed_checks", "moves", "tasks_taken_over", "stale_messages")
    assert [event for event in events if not totals[event]] == []


@pytest.mark.parametrize(
    ("first", "count"), [(1, 1), pytest.param(2, BATCH, marks=pytest.mark.slow)]
)
@pytest.mark.integration
def test_night_ends_within_its_budget_without_its_coordinator(first: int, count: int) -> None:
    """PROGRESS-1."""
    scenario = load_scenario("failover")
    results = [run_simulation(Plan(scenario, seed)) for seed in range(first, first + count)]
    assert not [(result.seed, result.violations) for result in results if result.violations]
    assert any(result.totals.get("tasks_taken_over") for result in results)


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(3, id="cancelled task moved to a dead machine"),
        pytest.param(27, id="silent worker and unconfirmed command"),
        pytest.param(100, id="dead coordinator and rebooted laptop"),
        pytest.param(145, id="heartbeat that arrives when a partition heals"),
        pytest.param(252, id="predecessor that fails over alone"),
    ],
)
@pytest.mark.slow
def test_nights_that_once_failed(seed: int) -> None:
    assert not run_simulation(Plan(load_scenario("failover"), seed)).violations


@pytest.mark.integration
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(1, id="attempt resumed during a rebuild"),
        pytest.param(50, id="cancellation in a checkpoint"),
    ],
)
def test_coordinators_take_turns_despite_a_forger(seed: int) -> None:
    """FAILOVER-1, FAILOVER-2."""
    result = run_simulation(Plan(load_scenario("relay"), seed))
    assert not result.violations
    assert result.totals["forged_task_messages"]


@pytest.mark.slow
def test_checker_notices_a_night_without_failover(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(promotion, "take_over", lambda *_: [])
    scenario = load_scenario("relay")
    results = (run_simulation(Plan(scenario, seed)) for seed in range(BATCH))
    assert any("task-liveness" in repr(result.violations) for result in results)
