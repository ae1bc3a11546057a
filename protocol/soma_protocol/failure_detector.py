"""The φ accrual failure detector, which classifies peers by how overdue their heartbeat is.

Elapsed time is measured on the local clock and passed in. A remote clock is never used.

Source: Hayashibara, Défago, Yared and Katayama, The φ accrual failure detector (SRDS 2004), with a
normal distribution. Unlike in the paper, σ is fixed at a quarter of the mean, because a peer that
ticks every six hours gives too few samples to estimate it.
"""

from __future__ import annotations

from math import erfc, log10, sqrt

SIGMA_OF_MEAN = 0.25
PHI_LATE = 1.0
PHI_SUSPECT = 3.0
PHI_DEAD = 8.0
DEAD_INTERVALS = 2.4  # φ reaches PHI_DEAD after about so many.
PHI_MAX = 100.0
# erfc underflows beyond z = 38, and φ already reaches 100 at z = 21.2.
Z_MAX = 30.0
# The weight of the newest interval in the moving average. Older ones fade in three or four
# heartbeats.
OBSERVED_WEIGHT = 0.25
_SQRT_2 = sqrt(2)


def compute_phi(elapsed_ms: int, announced_ms: int, observed_ms: int) -> float:
    """Return the suspicion level φ, from 0 to 100, of a peer whose heartbeat is outstanding.

    φ = −log10 P(a heartbeat arrives later than `elapsed_ms`), where the mean is the larger of the
    two intervals. φ reaches 1, 3 and 8 after about 1.3, 1.8 and 2.4 intervals.

    Args:
        elapsed_ms: The time since the peer's last heartbeat.
        announced_ms: The heartbeat interval that the peer announced.
        observed_ms: The mean interval that was observed.
    """
    mean = max(announced_ms, observed_ms, 1)
    z = (elapsed_ms - mean) / (SIGMA_OF_MEAN * mean)
    if z > Z_MAX:
        return PHI_MAX
    phi = -log10(0.5 * erfc(z / _SQRT_2))
    return min(phi, PHI_MAX) if phi > 0.0 else 0.0


def classify_phi(phi: float) -> str:
    """Map a suspicion level φ to `alive`, `late`, `suspect` or `dead`."""
    if phi >= PHI_DEAD:
        return "dead"
    if phi >= PHI_SUSPECT:
        return "suspect"
    return "late" if phi >= PHI_LATE else "alive"


def classify_liveness(elapsed_ms: int, announced_ms: int, observed_ms: int) -> str:
    """Classify a peer as `alive`, `late`, `suspect` or `dead` from its heartbeat timing.

    Args:
        elapsed_ms: The time since the peer's last heartbeat.
        announced_ms: The heartbeat interval that the peer announced.
        observed_ms: The mean interval that was observed.
    """
    # φ is at most 0.3, so skip computing it.
    if elapsed_ms <= announced_ms or elapsed_ms <= observed_ms:
        return "alive"
    return classify_phi(compute_phi(elapsed_ms, announced_ms, observed_ms))


def update_mean_interval(mean_ms: int, interval_ms: int) -> int:
    """Add a heartbeat interval to the moving average. A mean of 0 means no earlier sample."""
    if mean_ms == 0:
        return interval_ms
    return round(mean_ms + OBSERVED_WEIGHT * (interval_ms - mean_ms))


def is_local_outage(monitored_count: int, newly_silent_count: int) -> bool:
    """Return whether so many peers stopped sending heartbeats that the failure is likely local.

    A broken mount looks like every peer failing at once. The threshold is more than half of at
    least four monitored peers in one tick.
    """
    return monitored_count >= 4 and 2 * newly_silent_count > monitored_count
