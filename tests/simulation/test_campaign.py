"""Campaigns: every plan is told of once, whatever becomes of it and of whoever played it."""

from __future__ import annotations

import multiprocessing
import time
from collections.abc import Iterator

import pytest

from peer.simulation.plan import Plan
from tests.simulation.campaign import PlanResult, run_campaign, run_plan
from tests.simulation.fakes import (
    make_scenario,
    make_violation,
    run_slowly,
    run_with_hang,
    run_with_seeded_failures,
)

pytestmark = pytest.mark.slow


def plans(*seeds: int) -> Iterator[Plan]:
    return (Plan(make_scenario(), seed) for seed in seeds)


def test_what_a_run_raises_is_a_finding_with_its_trace() -> None:
    done = run_plan(Plan(make_scenario(), 5), run_with_seeded_failures)
    assert not done.ok
    assert done.summary == "LookupError: seed 5 is more than I can bear"
    assert "in eventful" in done.trace


def test_a_good_run_and_a_broken_promise_are_summed_up() -> None:
    good, bad = (run_plan(Plan(make_scenario(), seed), run_with_seeded_failures) for seed in (1, 3))
    assert (good.ok, good.summary) == (True, "")
    assert (bad.ok, bad.violations) == (False, (make_violation(2),))
    assert bad.summary == "nothing-lost: a message of core is gone"


@pytest.mark.parametrize("workers", [1, 3])
def test_every_plan_is_told_of_once_though_workers_die(workers: int) -> None:
    found: dict[int, PlanResult] = {}

    def on_done(done: PlanResult) -> None:
        assert done.plan.seed not in found
        found[done.plan.seed] = done

    run_campaign(plans(*range(12)), workers, on_done, run_with_seeded_failures)
    assert sorted(found) == list(range(12))
    assert [seed for seed, done in found.items() if not done.ok] != []
    assert {seed for seed, done in found.items() if not done.ok} == {3, 5, 7}
    assert "died with exit code 9" in found[7].summary
    assert "LookupError" in found[5].trace
    assert not multiprocessing.active_children()


def test_a_run_that_does_not_end_is_given_up() -> None:
    found: dict[int, PlanResult] = {}
    run_campaign(
        plans(1, 2, 3), 2, lambda d: found.update({d.plan.seed: d}), run_with_hang, timeout_s=3
    )
    assert {seed: done.ok for seed, done in found.items()} == {1: True, 2: False, 3: True}
    assert "did not end within 3 seconds" in found[2].summary


def test_an_interruption_ends_all_workers_at_once() -> None:
    def on_done(done: PlanResult) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run_campaign(plans(*range(1000)), 2, on_done, run_slowly)
    assert not multiprocessing.active_children()


def test_plans_are_taken_one_by_one() -> None:
    taken: list[int] = []

    def endlessly() -> Iterator[Plan]:
        for seed in range(1_000_000):
            if len(taken) == 6:
                return
            taken.append(seed)
            yield Plan(make_scenario(), seed)

    done: list[int] = []
    began = time.monotonic()
    run_campaign(endlessly(), 2, lambda one: done.append(one.plan.seed), run_slowly)
    assert sorted(done) == taken
    assert time.monotonic() - began < 30


def test_no_plans_need_no_workers() -> None:
    told: list[PlanResult] = []
    run_campaign(plans(), 4, told.append, run_with_seeded_failures)
    assert told == []
