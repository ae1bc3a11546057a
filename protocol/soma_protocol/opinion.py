"""Subjective-logic opinions, which express how strongly the evidence supports an insight.

An opinion holds the evidence for and against an insight. Belief, disbelief and uncertainty follow
from it and add up to 1. Source: A. Jøsang, Subjective Logic (Springer 2016), §3.3 for mapping
evidence to an opinion with prior weight W = 2, §12.3 for cumulative fusion, and §14.3 for trust
discounting.

Sums are exact, so the result does not depend on the order of the evidence.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import fsum

from soma_protocol.records import record

PRIOR_WEIGHT = 2.0
BASE_RATE = 0.5


@record
class Opinion:
    """The non-negative amounts of evidence that support and dispute an insight."""

    support: float = 0.0
    dispute: float = 0.0

    @property
    def belief(self) -> float:
        """The share of the evidence that supports the insight, from 0 to 1."""
        return self.support / self._total_evidence

    @property
    def disbelief(self) -> float:
        """The share of the evidence that disputes the insight, from 0 to 1."""
        return self.dispute / self._total_evidence

    @property
    def uncertainty(self) -> float:
        """The lack of evidence about the insight: 1 without any, approaching 0 with more."""
        return PRIOR_WEIGHT / self._total_evidence

    @property
    def certainty(self) -> float:
        """The projected probability of the insight: the belief plus half of the uncertainty."""
        return self.belief + BASE_RATE * self.uncertainty

    @property
    def weight(self) -> float:
        """The ranking score of the insight: its support multiplied by its certainty.

        By certainty alone, two undisputed peers would outrank twenty that they dispute. With this
        score, an insight with at least twice the support of another ranks higher even if all the
        other's supporters dispute it: support 2x and dispute x give 2x(2x + 1) / (3x + 2), which
        always exceeds x(x + 1) / (x + 2) for support x alone.
        """
        return self.support * self.certainty

    @property
    def _total_evidence(self) -> float:
        return self.support + self.dispute + PRIOR_WEIGHT


def discount_stance(stance: float, trust: float) -> Opinion:
    """Convert one peer's stance on an insight into evidence, discounted by the trust in that peer.

    The stance counts as one observation, with belief stance / 3 and uncertainty 2/3. Discounting
    that opinion and converting it back to evidence gives the formula used here.

    Args:
        stance: The probability that the peer gives the insight, from 0 to 1.
        trust: The trust in the peer, from 0 to 1.
    """
    evidence = 2 * trust / (3 - trust)
    return Opinion(evidence * stance, evidence * (1 - stance))


def fuse_opinions(opinions: Iterable[Opinion]) -> Opinion:
    """Combine independent opinions by adding up their evidence (cumulative fusion)."""
    all_opinions = list(opinions)
    return Opinion(
        fsum(opinion.support for opinion in all_opinions),
        fsum(opinion.dispute for opinion in all_opinions),
    )
