"""Tests that a parallel campaign reports every plan exactly once, even if workers fail."""

from __future__ import annotations

import multiprocessing
import time
from collections.abc import Iterator

import pytest

from tests.simulation.simulator.plan import Plan
from tests.simulation.tools.campaign import PlanResult, run_campaign, run_plan
from tests.simulation.tools.fakes import (
    make_scenario,
    make_violation,
    run_slowly,
    run_with_hang,
    run_with_seeded_failures,
)

pytestmark = pytest.mark.slow


def make_plans(*seeds: int) -> Iterator[Plan]:
    return (Plan(make_scenario(), seed) for seed in seeds)


def test_exception_in_run_is_reported_with_its_traceback() -> None:
    result = run_plan(Plan(make_scenario(), 5), run_with_seeded_failures)
    assert not result.ok
    assert result.summary == "LookupError: seed 5 always raises"
    assert "in run_with_seeded_failures" in result.trace


def test_simulation_summary_is_empty_on_success_and_names_the_violation_on_failure() -> None:
    good, bad = (run_plan(Plan(make_scenario(), seed), run_with_seeded_failures) for seed in (1, 3))
    assert (good.ok, good.summary) == (True, "")
    assert (bad.ok, bad.violations) == (False, (make_violation(2),))
    assert bad.summary == "nothing-lost: a message of core is gone"


@pytest.mark.parametrize("workers", [1, 3])
def test_simulation_batch_reports_every_run_once_even_if_workers_die(workers: int) -> None:
    results: dict[int, PlanResult] = {}

    def on_done(result: PlanResult) -> None:
        assert result.plan.seed not in results
        results[result.plan.seed] = result

    run_campaign(make_plans(*range(12)), workers, on_done, run_with_seeded_failures)
    assert sorted(results) == list(range(12))
    assert [seed for seed, result in results.items() if not result.ok] != []
    assert {seed for seed, result in results.items() if not result.ok} == {3, 5, 7}
    assert "exit code 9" in results[7].summary
    assert "LookupError" in results[5].trace
    assert not multiprocessing.active_children()


def test_simulation_batch_reports_hung_run_as_timed_out() -> None:
    results: dict[int, PlanResult] = {}
    run_campaign(
        make_plans(1, 2, 3),
        2,
        lambda result: results.update({result.plan.seed: result}),
        run_with_hang,
        timeout_s=3,
    )
    assert {seed: result.ok for seed, result in results.items()} == {1: True, 2: False, 3: True}
    assert "3 seconds" in results[2].summary


def test_keyboard_interrupt_stops_all_campaign_workers() -> None:
    def on_done(result: PlanResult) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run_campaign(make_plans(*range(1000)), 2, on_done, run_slowly)
    assert not multiprocessing.active_children()


def test_simulation_batch_runs_every_plan_from_a_generator() -> None:
    taken: list[int] = []

    def generate_plans() -> Iterator[Plan]:
        for seed in range(1_000_000):
            if len(taken) == 6:
                return
            taken.append(seed)
            yield Plan(make_scenario(), seed)

    finished: list[int] = []
    started = time.monotonic()
    run_campaign(generate_plans(), 2, lambda result: finished.append(result.plan.seed), run_slowly)
    assert sorted(finished) == taken
    assert time.monotonic() - started < 30


def test_empty_simulation_batch_reports_nothing() -> None:
    results: list[PlanResult] = []
    run_campaign(make_plans(), 4, results.append, run_with_seeded_failures)
    assert results == []
