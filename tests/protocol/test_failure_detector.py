"""The φ accrual failure detector, checked against independently computed values."""

from __future__ import annotations

from statistics import NormalDist

import pytest

from soma_protocol.failure_detector import (
    PHI_MAX,
    classify_phi,
    compute_phi,
    is_local_outage,
    update_mean_interval,
)

PERIOD = 100_000


def periods_until_phi(phi: float) -> float:
    """Return the silence, in periods, after which φ reaches the given value."""
    return next(t for t in range(0, 10 * PERIOD, 100) if compute_phi(t, PERIOD, 0) >= phi) / PERIOD


@pytest.mark.parametrize(("phi", "periods"), [(1, 1.32), (3, 1.77), (8, 2.40)])
def test_failure_suspicion_reaches_each_threshold_after_expected_heartbeat_periods(
    phi: float, periods: float
) -> None:
    """HEALTH-2."""
    assert periods_until_phi(phi) == pytest.approx(periods, abs=0.005)


@pytest.mark.parametrize("periods", [0.0, 0.5, 1.0, 1.2, 1.5, 1.9])
def test_failure_suspicion_score_follows_the_tail_of_a_normal_distribution(periods: float) -> None:
    """HEALTH-2: the mean is one period and σ is a quarter of a period."""
    tail = 1 - NormalDist(1, 0.25).cdf(periods)
    assert 10 ** -compute_phi(int(periods * PERIOD), PERIOD, 0) == pytest.approx(tail, rel=1e-9)


@pytest.mark.parametrize(
    ("sigmas", "phi"), [(10, 23.118053), (15, 50.435219), (20, 88.560095), (21, 97.484222)]
)
def test_failure_suspicion_score_is_accurate_and_capped_after_long_silence(
    sigmas: int, phi: float
) -> None:
    """HEALTH-2: the expected values are −log10 Q(z), computed by its continued fraction."""
    assert compute_phi(PERIOD + sigmas * PERIOD // 4, PERIOD, 0) == pytest.approx(phi, abs=1e-5)
    assert compute_phi(PERIOD + 22 * PERIOD // 4, PERIOD, 0) == PHI_MAX


def test_failure_suspicion_score_is_log10_of_2_when_heartbeat_is_exactly_due() -> None:
    """HEALTH-2."""
    assert compute_phi(PERIOD, PERIOD, 0) == pytest.approx(0.30103, abs=1e-5)


@pytest.mark.parametrize(
    ("announced", "seen"), [(PERIOD, 1_000), (1_000, PERIOD), (PERIOD, PERIOD)]
)
def test_failure_detector_uses_larger_of_announced_and_observed_heartbeat_interval(
    announced: int, seen: int
) -> None:
    """HEALTH-2."""
    assert compute_phi(150_000, announced, seen) == compute_phi(150_000, PERIOD, PERIOD)


def test_failure_suspicion_score_is_finite_and_non_negative_for_extreme_inputs() -> None:
    """HEALTH-2."""
    largest = 2**53 - 1
    assert compute_phi(largest, 0, 0) == compute_phi(largest, 1, 1) == PHI_MAX
    assert compute_phi(0, largest, largest) < 0.001
    assert str(compute_phi(-largest, 1_000, 0)) == "0.0"
    assert compute_phi(0, 0, 0) >= 0


@pytest.mark.parametrize(
    ("phi", "state"),
    [
        (0.0, "alive"),
        (0.999, "alive"),
        (1.0, "late"),
        (2.999, "late"),
        (3.0, "suspect"),
        (7.999, "suspect"),
        (8.0, "dead"),
        (PHI_MAX, "dead"),
    ],
)
def test_peer_with_suspicion_score_exactly_at_a_threshold_gets_the_worse_liveness_state(
    phi: float, state: str
) -> None:
    """HEALTH-2."""
    assert classify_phi(phi) == state


def test_mean_heartbeat_interval_is_moving_average_with_weight_one_quarter() -> None:
    """HEALTH-2."""
    assert update_mean_interval(0, 400) == 400
    assert update_mean_interval(400, 800) == 500
    assert update_mean_interval(400, 0) == 300
    mean = 1_000
    for _ in range(30):
        mean = update_mean_interval(mean, 60_000)
    assert mean == pytest.approx(60_000, rel=0.001)


@pytest.mark.parametrize(
    ("watched", "silent", "is_local"),
    [(4, 3, True), (4, 2, False), (3, 3, False), (5, 3, True), (5, 2, False), (0, 0, False)],
)
def test_silence_of_most_of_four_or_more_watched_peers_is_treated_as_a_local_outage(
    watched: int, silent: int, is_local: bool
) -> None:
    """HEALTH-5."""
    assert is_local_outage(watched, silent) is is_local
