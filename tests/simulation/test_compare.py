"""Tests for the statistics used to compare simulation runs."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.simulation.plan import Plan
from tests.simulation.tools import compare
from tests.simulation.tools.fakes import make_result, make_scenario, make_violation

pytestmark = pytest.mark.slow


def test_simulation_summary_reports_the_counts_of_the_run() -> None:
    result = make_result(Plan(make_scenario(), 3), ["core:2:kill"], [make_violation(4)])
    summary = compare.summarize_result(result)
    assert (summary["violations"], summary["faults injected"]) == ("1", "1")
    assert (summary["messages sent"], summary["files on the drive"]) == ("4", "4")
    assert summary["calls per tick"] == "4.0"
    assert summary["latency, maximum"] == "2"


@pytest.mark.parametrize(
    ("pending", "expected"),
    [
        ((0, 0, 0), 1),
        ((3, 0, 0), 2),
        ((0, 2, 0), 3),  # A temporary zero does not count.
        ((5, 4, 1), None),
    ],
)
def test_simulated_delivery_time_lasts_until_no_later_round_has_pending_messages(
    pending: tuple[int, ...], expected: int | None
) -> None:
    result = make_result(Plan(make_scenario(quiet=3), 3))
    quiet = [stats for stats in result.rounds if stats.quiet]
    rounds = tuple(
        replace(stats, in_flight=count) for stats, count in zip(quiet, pending, strict=True)
    )
    assert compare.count_rounds_until_delivered(replace(result, rounds=rounds)) == expected


@given(st.lists(st.integers(0, 500), min_size=1), st.integers(1, 100))
def test_percentile_is_smallest_value_covering_the_requested_fraction(
    values: list[int], percent: int
) -> None:
    values.sort()
    percentile = compare.nearest_rank_percentile(values, percent)
    assert percentile in values
    assert 100 * sum(value <= percentile for value in values) >= percent * len(values)
    lower = [value for value in values if value < percentile]
    assert 100 * len(lower) < percent * len(values)
    assert compare.nearest_rank_percentile([], percent) is None
