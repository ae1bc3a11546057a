"""The input and output of a gossip experiment, shared by the simulation and the model.

Every cluster at the bottom of a hierarchy publishes insights within one round. *Coverage* is the
fraction of (insight, peer) pairs for which the peer has stored the insight, as a function of the
time since that insight's publication. `hierarchy` measures it and `scale_model` predicts it.
"""

from __future__ import annotations

from math import prod
from typing import Any

from soma_protocol.limits import link_daily_max
from soma_protocol.records import record

STEPS_PER_ROUND = 20  # The time resolution of a coverage curve.
MAX_DAYS = 90  # An experiment ends after this time, whatever the coverage.
HALF = 0.5
NEARLY_ALL = 0.99


@record
class Experiment:
    """A tree of clusters, its links and the insights that spread through it.

    Attributes:
        shape: The number of children at each level, from the top. (3, 9) is a top folder with three
            regions of nine clusters each. The folders above the clusters contain only bridges.
        cluster_peers: The members of each cluster, including its bridges.
        bridges: The bridges per link. `peer network link add` creates one.
        insights: The number of insights that each cluster publishes.
        daily_budget: The items per day that a link may carry in each direction.
        rounds_per_day: How often each peer is scheduled to tick.
        missed_percent: The probability that a machine misses a tick.
    """

    shape: tuple[int, ...] = (3, 9)
    cluster_peers: int = 6
    bridges: int = 1
    insights: int = 1
    daily_budget: int = link_daily_max
    rounds_per_day: int = 4
    missed_percent: int = 0

    @property
    def levels(self) -> int:
        """The number of levels of shared folders, including the clusters."""
        return len(self.shape) + 1

    @property
    def clusters(self) -> int:
        """The number of clusters at the bottom of the tree."""
        return prod(self.shape)

    @property
    def peers(self) -> int:
        """The total number of members of those clusters."""
        return self.clusters * self.cluster_peers

    @property
    def deliveries(self) -> int:
        """The number of arrivals that full coverage takes; an author needs none."""
        return self.clusters * self.insights * (self.peers - 1)


@record
class Coverage:
    """Coverage over time: fractions from 0 to 1, `STEPS_PER_ROUND` of them per round."""

    fractions: tuple[float, ...]

    def get_fraction(self, rounds: float) -> float:
        """Return the coverage at a time, or the final coverage if the curve ends earlier."""
        return self.fractions[min(round(rounds * STEPS_PER_ROUND), len(self.fractions) - 1)]

    def find_rounds_until(self, fraction: float) -> float | None:
        """Return the rounds until coverage reaches a fraction, or None if it does not."""
        steps = (step for step, reached in enumerate(self.fractions) if reached >= fraction)
        return next((step / STEPS_PER_ROUND for step in steps), None)

    @property
    def last_round(self) -> int:
        """The first whole round at which the curve has its final value."""
        return -(-self.fractions.index(self.fractions[-1]) // STEPS_PER_ROUND)

    def summarize(self) -> dict[str, Any]:
        """Return the times to 50 % and 99 % and the final coverage, for `--json` output."""
        return {
            "half_ticks": self.find_rounds_until(HALF),
            "nearly_all_ticks": self.find_rounds_until(NEARLY_ALL),
            "final_coverage": self.fractions[-1],
        }
