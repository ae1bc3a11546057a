"""Minimising: what is left fails in the same way, and nothing that is left can be spared."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.simulation.plan import Plan
from peer.simulation.results import RunResult
from tests.simulation.fakes import make_result, make_scenario, make_violation
from tests.simulation.minimise import ddmin, minimise_plan

pytestmark = pytest.mark.slow

STRIKES = tuple(
    f"{name}:{number}:{fault}"
    for number in range(20)
    for name in ("core", "scout", "smith")
    for fault in ("kill", "torn")
)


@dataclass
class Bug:
    """A run that breaks a promise exactly if all of this is in the plan."""

    strikes: frozenset[str] = frozenset({"core:5:kill", "scout:9:torn"})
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
        struck = [
            key
            for key in STRIKES
            if plan.allows_fault(key)
            and key.split(":")[0] in names
            and int(key.split(":")[1]) < ticks
        ]
        broken = (
            self.strikes <= set(struck)
            and all(map(plan.allows_messages, self.messages))
            and self.names <= set(names)
            and ticks >= self.ticks
        )
        found = make_violation(self.round if self.round >= 0 else ticks + quiet - 1, self.checker)
        return make_result(plan, struck, [found] if broken else [])


def test_the_known_minimum_is_found() -> None:
    bug = Bug()
    plan = Plan(make_scenario(), 3)
    small = minimise_plan(plan, bug)
    assert small == replace(
        plan, ticks=10, quiet=0, only=bug.strikes, messages=bug.messages, names=("core", "scout")
    )
    assert len(bug.runs) <= 400
    assert bug(small).violations == (make_violation(9),)


def test_it_is_deterministic() -> None:
    first = Bug()
    second = Bug()
    assert minimise_plan(Plan(make_scenario(), 3), first) == minimise_plan(
        Plan(make_scenario(), 3), second
    )
    assert first.runs == second.runs


def test_what_does_not_fail_stays_as_it_is() -> None:
    bug = Bug(ticks=99)
    plan = Plan(make_scenario(), 3)
    assert minimise_plan(plan, bug) is plan
    assert len(bug.runs) == 1


def test_what_is_broken_only_in_the_end_keeps_its_quiet_phase() -> None:
    """A shorter quiet phase would break that promise all by itself."""
    small = minimise_plan(Plan(make_scenario(), 3), Bug(round=-1))
    assert small.quiet is None
    assert (small.ticks, small.only) == (10, Bug.strikes)


def test_a_run_that_fails_only_in_the_end_is_not_the_same() -> None:
    bug = Bug()

    def fails(plan: Plan) -> RunResult:
        outcome = bug(plan)
        if outcome.ok:  # whatever else is left out, something is unsettled
            ticks, quiet = plan.count_rounds()
            return make_result(plan, (), [make_violation(ticks + quiet - 1)])
        return outcome

    assert minimise_plan(Plan(make_scenario(), 3), fails).only == bug.strikes


def test_a_fault_that_does_something_and_denies_it_is_found() -> None:
    """`strike` must do nothing where it returns None; one that does is part of the story."""
    given = replace(make_scenario(), faults={"kill": 10, "torn": 10})
    secret = "smith:7:torn"

    def fails(plan: Plan) -> RunResult:
        struck = [key for key in STRIKES if plan.allows_fault(key) and key != secret]
        broken = (
            plan.allows_fault(secret)
            and "smith" in plan.list_peer_names()
            and plan.count_rounds()[0] > 9
        )
        return make_result(plan, struck, [make_violation(9)] if broken else [])

    assert minimise_plan(Plan(given, 3), fails).only == frozenset({secret})


def test_another_checker_is_another_matter() -> None:
    bug = Bug()

    def fails(plan: Plan) -> RunResult:
        outcome = bug(plan)
        return (
            outcome
            if not outcome.ok
            else make_result(plan, (), [make_violation(1, "nothing-twice")])
        )

    assert minimise_plan(Plan(make_scenario(), 3), fails).only == bug.strikes


@pytest.mark.parametrize("runs_max", [1, 2, 10, 50])
def test_no_more_runs_than_allowed_and_still_a_plan_that_fails(runs_max: int) -> None:
    bug = Bug()
    told: list[int] = []
    small = minimise_plan(
        Plan(make_scenario(), 3), bug, runs_max, lambda runs, best: told.append(runs)
    )
    assert len(bug.runs) <= runs_max
    assert told == list(range(2, len(bug.runs) + 1))
    assert not bug(small).ok


def test_a_smaller_plan_is_left_as_small() -> None:
    small = minimise_plan(Plan(make_scenario(), 3), Bug())
    assert minimise_plan(small, Bug()) == small


@given(st.integers(0, 60).flatmap(lambda n: st.tuples(st.just(n), st.sets(st.integers(0, 60)))))
def test_delta_debugging_finds_what_is_needed(case: tuple[int, set[int]]) -> None:
    size, wanted = case
    needed = {one for one in wanted if one < size}
    asked: list[tuple[int, ...]] = []

    def fails(some: list[int]) -> bool:
        asked.append(tuple(some))
        return needed <= set(some)

    assert ddmin(range(size), fails) == sorted(needed)
    assert len(asked) <= 4 * (size + 1) * (len(needed) + 1)


@given(st.sets(st.integers(0, 40), min_size=1), st.integers(1, 5))
def test_nothing_that_is_left_can_be_spared_even_if_it_is_no_simple_matter(
    items: set[int], modulus: int
) -> None:
    def fails(some: list[int]) -> bool:  # more of it is not always worse
        return sum(some) % modulus == total and bool(some)

    total = sum(items) % modulus
    left = ddmin(sorted(items), fails)
    assert fails(left)
    assert len(left) == 1 or not any(
        fails(left[:at] + left[at + 1 :]) for at in range(len(left)) if len(left) > 1
    )
