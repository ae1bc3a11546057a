"""Tests that a minimised plan fails in the same way and contains nothing unnecessary."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.results import RunResult
from tests.simulation.tools.fakes import make_result, make_scenario, make_violation
from tests.simulation.tools.minimise import ddmin, minimise_plan

pytestmark = pytest.mark.slow

FAULT_KEYS = tuple(
    f"{name}:{number}:{fault}"
    for number in range(20)
    for name in ("core", "scout", "smith")
    for fault in ("kill", "torn")
)


@dataclass
class FakeBug:
    """A fake simulator that fails exactly if the plan contains all the listed elements."""

    faults: frozenset[str] = frozenset({"core:5:kill", "scout:9:torn"})
    messages: frozenset[str] = frozenset({"core:4", "scout:2"})
    names: frozenset[str] = frozenset({"core", "scout"})
    ticks: int = 10
    round: int = 9
    checker: str = "nothing-lost"
    runs: list[Plan] = field(default_factory=list)

    def __call__(self, plan: Plan) -> RunResult:
        self.runs.append(plan)
        ticks, quiet = plan.count_rounds()
        names = plan.list_peer_names()
        injected = [
            key
            for key in FAULT_KEYS
            if plan.allows_fault(key)
            and key.split(":")[0] in names
            and int(key.split(":")[1]) < ticks
        ]
        fails = (
            self.faults <= set(injected)
            and all(map(plan.allows_messages, self.messages))
            and self.names <= set(names)
            and ticks >= self.ticks
        )
        violation = make_violation(
            self.round if self.round >= 0 else ticks + quiet - 1, self.checker
        )
        return make_result(plan, injected, [violation] if fails else [])


def test_minimiser_shrinks_failing_simulation_to_the_known_smallest_case() -> None:
    bug = FakeBug()
    plan = Plan(make_scenario(), 3)
    small = minimise_plan(plan, bug)
    assert small == replace(
        plan, ticks=10, quiet=0, only=bug.faults, messages=bug.messages, names=("core", "scout")
    )
    assert len(bug.runs) <= 400
    assert bug(small).violations == (make_violation(9),)


def test_shrinking_a_failing_simulation_is_deterministic() -> None:
    first = FakeBug()
    second = FakeBug()
    assert minimise_plan(Plan(make_scenario(), 3), first) == minimise_plan(
        Plan(make_scenario(), 3), second
    )
    assert first.runs == second.runs


def test_minimiser_leaves_a_passing_simulation_unchanged() -> None:
    bug = FakeBug(ticks=99)
    plan = Plan(make_scenario(), 3)
    assert minimise_plan(plan, bug) is plan
    assert len(bug.runs) == 1


def test_minimiser_does_not_shorten_recovery_period_if_simulation_fails_in_last_round() -> None:
    """A shorter quiet phase would cause such a violation by itself."""
    small = minimise_plan(Plan(make_scenario(), 3), FakeBug(round=-1))
    assert small.quiet is None
    assert (small.ticks, small.only) == (10, FakeBug.faults)


def test_minimiser_rejects_smaller_simulations_that_fail_only_in_their_last_round() -> None:
    bug = FakeBug()

    def fails(plan: Plan) -> RunResult:
        result = bug(plan)
        if result.ok:  # Every other plan fails in its last round.
            ticks, quiet = plan.count_rounds()
            return make_result(plan, (), [make_violation(ticks + quiet - 1)])
        return result

    assert minimise_plan(Plan(make_scenario(), 3), fails).only == bug.faults


def test_minimiser_finds_the_fault_behind_a_failure_even_if_the_run_did_not_log_it() -> None:
    """A fault that returns None should change nothing, but a buggy one might."""
    scenario = replace(make_scenario(), faults={"kill": 10, "torn": 10})
    unreported = "smith:7:torn"

    def fails(plan: Plan) -> RunResult:
        injected = [key for key in FAULT_KEYS if plan.allows_fault(key) and key != unreported]
        is_failing = (
            plan.allows_fault(unreported)
            and "smith" in plan.list_peer_names()
            and plan.count_rounds()[0] > 9
        )
        return make_result(plan, injected, [make_violation(9)] if is_failing else [])

    assert minimise_plan(Plan(scenario, 3), fails).only == frozenset({unreported})


def test_minimiser_rejects_smaller_simulations_that_break_a_different_invariant() -> None:
    bug = FakeBug()

    def fails(plan: Plan) -> RunResult:
        result = bug(plan)
        return (
            result if not result.ok else make_result(plan, (), [make_violation(1, "nothing-twice")])
        )

    assert minimise_plan(Plan(make_scenario(), 3), fails).only == bug.faults


@pytest.mark.parametrize("max_runs", [1, 2, 10, 50])
def test_minimiser_stops_at_its_run_limit_with_a_simulation_that_still_fails(max_runs: int) -> None:
    bug = FakeBug()
    progress: list[int] = []
    small = minimise_plan(
        Plan(make_scenario(), 3), bug, max_runs, lambda runs, best: progress.append(runs)
    )
    assert len(bug.runs) <= max_runs
    assert progress == list(range(2, len(bug.runs) + 1))
    assert not bug(small).ok


def test_shrinking_an_already_minimal_simulation_changes_nothing() -> None:
    small = minimise_plan(Plan(make_scenario(), 3), FakeBug())
    assert minimise_plan(small, FakeBug()) == small


@given(st.integers(0, 60).flatmap(lambda n: st.tuples(st.just(n), st.sets(st.integers(0, 60)))))
def test_delta_debugging_returns_exactly_the_items_needed_to_fail(
    case: tuple[int, set[int]],
) -> None:
    size, candidates = case
    needed = {item for item in candidates if item < size}
    calls: list[tuple[int, ...]] = []

    def fails(subset: list[int]) -> bool:
        calls.append(tuple(subset))
        return needed <= set(subset)

    assert ddmin(range(size), fails) == sorted(needed)
    assert len(calls) <= 4 * (size + 1) * (len(needed) + 1)


@given(st.sets(st.integers(0, 40), min_size=1), st.integers(1, 5))
def test_delta_debugging_leaves_no_removable_item_for_non_monotonic_predicate(
    items: set[int], modulus: int
) -> None:
    def fails(subset: list[int]) -> bool:  # A superset of a failing subset may pass.
        return sum(subset) % modulus == total and bool(subset)

    total = sum(items) % modulus
    minimal = ddmin(sorted(items), fails)
    assert fails(minimal)
    assert len(minimal) == 1 or not any(
        fails(minimal[:index] + minimal[index + 1 :])
        for index in range(len(minimal))
        if len(minimal) > 1
    )
