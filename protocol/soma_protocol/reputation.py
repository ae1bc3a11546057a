"""Reputation: how far one may rely on somebody, from what both sides signed.

E = (r + 1) / (r + s + 2), the expectation of a Beta distribution over r good and s bad experiences
(A. Jøsang, R. Ismail, The Beta Reputation System, Bled 2002), which fade: the good by half in 30
days, the bad in 120, so that nobody is soon forgiven what it did while it was trusted.

Rules: a function of the set of experiences and their ages. Not here: whose experiences count.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import exp, fsum, lgamma, log

from soma_protocol.records import record

GOOD_HALF_LIFE_DAYS = 30.0
BAD_HALF_LIFE_DAYS = 120.0
LOWER_BOUND_QUANTILE = 0.05
MIN_SHARED_CREDIT = (
    0.25  # of an experience: what it is worth at least to have been right with others
)
_MAX_FRACTION_TERMS = 2_000
_PRECISION = 1e-12
_TINY = 1e-300


@record
class Experience:
    """Something good or bad that somebody did so many days ago, and how much of it (1: once)."""

    good: bool
    age_days: float
    weight: float = 1.0

    @property
    def decayed_weight(self) -> float:
        """What of it has not faded."""
        half_life = GOOD_HALF_LIFE_DAYS if self.good else BAD_HALF_LIFE_DAYS
        return self.weight * exp(-log(2) * max(self.age_days, 0.0) / half_life)


@record
class Reputation:
    """Good and bad experiences, faded, at least 0."""

    good: float = 0.0
    bad: float = 0.0

    @property
    def expectation(self) -> float:
        """From 0 to 1; 0.5 where nothing is known."""
        return (self.good + 1) / (self.good + self.bad + 2)

    @property
    def lower_bound(self) -> float:
        """The 5 % quantile: what it is at least, but for one time in twenty."""
        return beta_quantile(LOWER_BOUND_QUANTILE, self.good + 1, self.bad + 1)


def compute_reputation(experiences: Iterable[Experience]) -> Reputation:
    """The reputation that experiences give; their order does not matter, bit by bit."""
    several = list(experiences)
    return Reputation(
        fsum(one.decayed_weight for one in several if one.good),
        fsum(one.decayed_weight for one in several if not one.good),
    )


def score_stances(stances: Mapping[str, bool], judgement: Experience) -> dict[str, Experience]:
    """What my judgement of a claim says of those who had spoken for it (True) or against it.

    To have been right is worth one experience, shared by all who were, and ¼ at least: a ring that
    vouches for itself gains no more than one friend. To have been wrong costs each a whole one.
    """
    right = sum(stance == judgement.good for stance in stances.values())
    return {
        who: Experience(True, judgement.age_days, max(1 / right, MIN_SHARED_CREDIT))
        if stance == judgement.good
        else Experience(False, judgement.age_days)
        for who, stance in stances.items()
    }


def beta_quantile(probability: float, a: float, b: float) -> float:
    """The x below which a Beta(a, b) distribution has this probability; a and b at least 1.

    By Newton's steps from the mean; one that would leave what is left of the range halves it.
    """
    low = 0.0
    high = 1.0
    x = a / (a + b)
    scale = lgamma(a + b) - lgamma(a) - lgamma(b)
    for _ in range(60):
        error = beta_cdf(x, a, b) - probability
        low, high = (low, x) if error > 0 else (x, high)
        density = exp(scale + (a - 1) * log(x) + (b - 1) * log(1 - x))
        before = x
        x = x - error / (density or _TINY)
        if not low < x < high:
            x = (low + high) / 2
        if abs(x - before) < _PRECISION:
            break
    return x


def beta_cdf(x: float, a: float, b: float) -> float:
    """The regularised incomplete beta function I_x(a, b), a and b at least 1.

    By its continued fraction (NIST DLMF 8.17.22), evaluated with the method of Lentz.
    """
    if x <= 0 or x >= 1:
        return float(x >= 1)
    if x > (a + 1) / (a + b + 2):  # there the other side's fraction converges fast
        return 1 - beta_cdf(1 - x, b, a)
    front = exp(lgamma(a + b) - lgamma(a) - lgamma(b) + a * log(x) + b * log(1 - x)) / a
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
    return front * (value - 1)
