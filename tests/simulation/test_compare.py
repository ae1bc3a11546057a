"""Two runs in figures: what is said is what the outcomes say."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.simulation.plan import Plan
from tests.simulation import compare
from tests.simulation.fakes import make_result, make_scenario, make_violation

pytestmark = pytest.mark.slow


def test_figures_are_those_of_the_outcome() -> None:
    outcome = make_result(Plan(make_scenario(), 3), ["core:2:kill"], [make_violation(4)])
    told = compare.summarize_result(outcome)
    assert (told["promises broken"], told["strikes"]) == ("1", "1")
    assert (told["messages promised"], told["files on the drive"]) == ("4", "4")
    assert told["calls a tick"] == "4.0"
    assert told["worst"] == "2"


@pytest.mark.parametrize(
    ("left", "expected"),
    [
        ((0, 0, 0), 1),
        ((3, 0, 0), 2),
        ((0, 2, 0), 3),  # quiet for a moment is not settled
        ((5, 4, 1), None),
    ],
)
def test_settled_means_for_good(left: tuple[int, ...], expected: int | None) -> None:
    usual = make_result(Plan(make_scenario(quiet=3), 3))
    quiet = [one for one in usual.rounds if one.quiet]
    rounds = tuple(replace(one, under_way=n) for one, n in zip(quiet, left, strict=True))
    assert compare.count_rounds_until_delivered(replace(usual, rounds=rounds)) == expected


@given(st.lists(st.integers(0, 500), min_size=1), st.integers(1, 100))
def test_a_percentile_is_a_value_that_so_many_do_not_exceed(values: list[int], n: int) -> None:
    values.sort()
    found = compare.nearest_rank_percentile(values, n)
    assert found in values
    assert 100 * sum(value <= found for value in values) >= n * len(values)
    lower = [value for value in values if value < found]
    assert 100 * len(lower) < n * len(values)
    assert compare.nearest_rank_percentile([], n) is None
