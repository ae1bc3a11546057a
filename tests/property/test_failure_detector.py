"""φ over all times that can be written down: it rises, it ends, it never breaks."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from soma_protocol.failure_detector import (
    PHI_MAX,
    classify_liveness,
    classify_phi,
    compute_phi,
    is_local_outage,
    update_mean_interval,
)
from tests.support.strategies import millis

ORDER = ("alive", "late", "suspect", "dead")
periods = st.integers(0, 10**8)


@given(millis, millis, millis)
def test_phi_is_a_number_of_the_scale(elapsed: int, announced: int, seen: int) -> None:
    """HEALTH-1: no overflow, no exception, whatever a neighbour announces."""
    assert 0 <= compute_phi(elapsed, announced, seen) <= PHI_MAX


@given(periods, periods, st.integers(0, 10**9), st.integers(0, 10**9))
def test_phi_never_falls_while_silence_grows(
    announced: int, seen: int, elapsed: int, more: int
) -> None:
    """HEALTH-1, HEALTH-2: nor does the state get better by waiting."""
    before = compute_phi(elapsed, announced, seen)
    after = compute_phi(elapsed + more, announced, seen)
    assert before <= after
    assert ORDER.index(classify_phi(before)) <= ORDER.index(classify_phi(after))


@given(st.integers(1, 10**8), st.integers(0, 120))
def test_phi_rises_from_step_to_step(period: int, hundredths: int) -> None:
    """HEALTH-1: across every seam of the formula, in steps of a thousandth of a period."""
    start = period * hundredths // 10
    step = max(period // 1_000, 1)
    values = [compute_phi(start + step * n, period, 0) for n in range(20)]
    assert values == sorted(values)


@given(periods, periods, millis)
def test_a_longer_period_is_never_more_suspect(announced: int, seen: int, elapsed: int) -> None:
    """HEALTH-1: the larger of announcement and habit counts."""
    longest = max(announced, seen)
    assert compute_phi(elapsed, announced, seen) == compute_phi(elapsed, longest, longest)
    assert compute_phi(elapsed, longest + 1, seen) <= compute_phi(elapsed, announced, seen)


@given(st.integers(1, 10**9), st.integers(0, 10**9))
def test_the_mean_lies_between_what_was_and_what_is(mean: int, interval: int) -> None:
    """HEALTH-3: a single beat never moves it past itself."""
    assert min(mean, interval) <= update_mean_interval(mean, interval) <= max(mean, interval)
    assert update_mean_interval(0, interval) == interval


@given(st.integers(0, 100), st.integers(0, 100))
def test_fewer_silent_neighbours_are_less_my_fault(watched: int, silent: int) -> None:
    """HEALTH-6: monotone in how many fell silent, and never for three or fewer."""
    if is_local_outage(watched, silent):
        assert watched >= 4
        assert is_local_outage(watched, silent + 1)
        assert silent > watched - silent


@given(st.integers(0, 3 * 10**8), periods, periods)
def test_the_short_way_to_a_state_leads_to_the_same(
    elapsed: int, announced: int, seen: int
) -> None:
    assert classify_liveness(elapsed, announced, seen) == classify_phi(
        compute_phi(elapsed, announced, seen)
    )
