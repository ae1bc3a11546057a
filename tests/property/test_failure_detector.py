"""Property tests for the φ accrual failure detector: φ is bounded and monotonic for all inputs."""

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
def test_failure_suspicion_score_stays_in_range_for_any_input(
    elapsed: int, announced: int, seen: int
) -> None:
    """HEALTH-2."""
    assert 0 <= compute_phi(elapsed, announced, seen) <= PHI_MAX


@given(periods, periods, st.integers(0, 10**9), st.integers(0, 10**9))
def test_peers_suspicion_score_and_liveness_never_improve_as_its_silence_grows(
    announced: int, seen: int, elapsed: int, extra: int
) -> None:
    """HEALTH-2."""
    before = compute_phi(elapsed, announced, seen)
    after = compute_phi(elapsed + extra, announced, seen)
    assert before <= after
    assert ORDER.index(classify_phi(before)) <= ORDER.index(classify_phi(after))


@given(st.integers(1, 10**8), st.integers(0, 120))
def test_failure_suspicion_score_never_decreases_over_small_steps_of_silence(
    period: int, hundredths: int
) -> None:
    """HEALTH-2: checked in steps of a thousandth of a period."""
    start = period * hundredths // 10
    step = max(period // 1_000, 1)
    values = [compute_phi(start + step * n, period, 0) for n in range(20)]
    assert values == sorted(values)


@given(periods, periods, millis)
def test_longer_heartbeat_period_never_increases_failure_suspicion_score(
    announced: int, seen: int, elapsed: int
) -> None:
    """HEALTH-2: the larger of the announced and the observed interval is used."""
    longest = max(announced, seen)
    assert compute_phi(elapsed, announced, seen) == compute_phi(elapsed, longest, longest)
    assert compute_phi(elapsed, longest + 1, seen) <= compute_phi(elapsed, announced, seen)


@given(st.integers(1, 10**9), st.integers(0, 10**9))
def test_updated_mean_heartbeat_interval_lies_between_old_mean_and_new_interval(
    mean: int, interval: int
) -> None:
    """HEALTH-2."""
    assert min(mean, interval) <= update_mean_interval(mean, interval) <= max(mean, interval)
    assert update_mean_interval(0, interval) == interval


@given(st.integers(0, 100), st.integers(0, 100))
def test_local_outage_is_assumed_only_if_most_of_at_least_four_peers_are_silent(
    watched: int, silent: int
) -> None:
    """HEALTH-5."""
    if is_local_outage(watched, silent):
        assert watched >= 4
        assert is_local_outage(watched, silent + 1)
        assert silent > watched - silent


@given(st.integers(0, 3 * 10**8), periods, periods)
def test_liveness_from_heartbeat_timing_equals_liveness_from_suspicion_score(
    elapsed: int, announced: int, seen: int
) -> None:
    assert classify_liveness(elapsed, announced, seen) == classify_phi(
        compute_phi(elapsed, announced, seen)
    )
