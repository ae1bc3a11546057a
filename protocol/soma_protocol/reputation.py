"""The Beta reputation system, which scores a peer from good and bad experiences with it.

The reputation is E = (r + 1) / (r + s + 2), the mean of a Beta distribution over r good and s bad
experiences (A. Jøsang and R. Ismail, The Beta Reputation System, Bled 2002). Good experiences have
a half-life of 30 days and bad ones of 120, so abuse of trust is not quickly forgiven. The result
depends only on the set of experiences and their ages.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import exp, fsum, lgamma, log

from soma_protocol.records import record

GOOD_HALF_LIFE_DAYS = 30.0
BAD_HALF_LIFE_DAYS = 120.0
LOWER_BOUND_QUANTILE = 0.05
MIN_SHARED_CREDIT = 0.25  # The least credit for a correct stance that others shared.
MAX_REPORT_WEIGHT = 2.0  # The most that another peer's opinions on one author weigh in total.
DISCREDITED_SCORE = 0.2  # Three bad experiences and no good one.
RANK_OFFSET = 2.0  # The best author's match thus ranks at most 1.5 times as high as the worst's.
_MAX_FRACTION_TERMS = 2_000
_PRECISION = 1e-12
_TINY = 1e-300


@record
class Experience:
    """One good or bad observation of a peer's behaviour, with its age and weight."""

    good: bool
    age_days: float
    weight: float = 1.0

    @property
    def decayed_weight(self) -> float:
        """The weight that remains after exponential decay with age."""
        half_life = GOOD_HALF_LIFE_DAYS if self.good else BAD_HALF_LIFE_DAYS
        return self.weight * exp(-log(2) * max(self.age_days, 0.0) / half_life)


@record
class Reputation:
    """A peer's reputation: the decayed totals of its good and bad experiences."""

    good: float = 0.0
    bad: float = 0.0

    @property
    def expectation(self) -> float:
        """The reputation score from 0 to 1, which is 0.5 without any evidence."""
        return (self.good + 1) / (self.good + self.bad + 2)

    @property
    def rank_factor(self) -> float:
        """The factor by which the relevance of the peer's insights is multiplied."""
        return RANK_OFFSET + self.expectation

    @property
    def lower_bound(self) -> float:
        """A pessimistic reputation score: the 5 % quantile of the Beta distribution."""
        return beta_quantile(LOWER_BOUND_QUANTILE, self.good + 1, self.bad + 1)


def compute_reputation(experiences: Iterable[Experience]) -> Reputation:
    """Sum the decayed experiences into a reputation. The result is independent of their order."""
    good: list[float] = []
    bad: list[float] = []
    for experience in experiences:
        (good if experience.good else bad).append(experience.decayed_weight)
    return Reputation(fsum(good), fsum(bad))


def is_discredited(reputation: Reputation) -> bool:
    """Return whether an author's record is so bad that its insights are not to be relied on.

    The score is rounded as it is shown, or the first day's fading would undo the verdict. One other
    peer's reports (`MAX_REPORT_WEIGHT`) can lower it only to 0.25.
    """
    return round(reputation.expectation, 2) <= DISCREDITED_SCORE


def score_stances(stances: Mapping[str, bool], judgement: Experience) -> dict[str, Experience]:
    """Credit or penalize the peers that took a stance on an insight, given the local verdict on it.

    The peers that agreed with the verdict share one good experience, with at least ¼ each, so a
    colluding group gains little. Each peer that disagreed gets a whole bad experience.

    Args:
        stances: For each address, True if it endorsed the insight and False if it disputed it.
        judgement: The local peer's verdict on the insight.
    """
    correct_count = sum(stance == judgement.good for stance in stances.values())
    return {
        address: Experience(True, judgement.age_days, max(1 / correct_count, MIN_SHARED_CREDIT))
        if stance == judgement.good
        else Experience(False, judgement.age_days)
        for address, stance in stances.items()
    }


def beta_quantile(probability: float, a: float, b: float) -> float:
    """Return a quantile of the Beta(a, b) distribution.

    It uses Newton's method from the mean, and bisects when a step would leave the bracket.

    Args:
        probability: The cumulative probability.
        a: The first shape parameter, at least 1.
        b: The second shape parameter, at least 1.
    """
    low = 0.0
    high = 1.0
    x = a / (a + b)
    scale = lgamma(a + b) - lgamma(a) - lgamma(b)
    for _ in range(60):
        error = beta_cdf(x, a, b) - probability
        low, high = (low, x) if error > 0 else (x, high)
        density = exp(scale + (a - 1) * log(x) + (b - 1) * log(1 - x))
        previous = x
        x = x - error / (density or _TINY)
        if not low < x < high:
            x = (low + high) / 2
        if abs(x - previous) < _PRECISION:
            break
    return x


def beta_cdf(x: float, a: float, b: float) -> float:
    """Return the cumulative distribution function of Beta(a, b), which is I_x(a, b).

    It evaluates the continued fraction in NIST DLMF 8.17.22 with Lentz's method.

    Args:
        x: The point at which to evaluate it.
        a: The first shape parameter, at least 1.
        b: The second shape parameter, at least 1.
    """
    if x <= 0 or x >= 1:
        return float(x >= 1)
    if x > (a + 1) / (a + b + 2):  # In this range the mirrored fraction converges faster.
        return 1 - beta_cdf(1 - x, b, a)
    prefactor = exp(lgamma(a + b) - lgamma(a) - lgamma(b) + a * log(x) + b * log(1 - x)) / a
    value = 1.0
    c = 1.0
    d = 0.0
    for step in range(_MAX_FRACTION_TERMS):
        m = step // 2
        if step == 0:
            factor = 1.0
        elif step % 2 == 0:
            factor = m * (b - m) * x / ((a + 2 * m - 1) * (a + 2 * m))
        else:
            factor = -(a + m) * (a + b + m) * x / ((a + 2 * m) * (a + 2 * m + 1))
        d = 1 / (1 + factor * d or _TINY)
        c = 1 + factor / c or _TINY
        value *= c * d
        if step and abs(c * d - 1) < 1e-12:
            break
    return prefactor * (value - 1)
