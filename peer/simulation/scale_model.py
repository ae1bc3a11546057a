"""An analytic model of how fast a claim spreads in networks too large to simulate.

The model covers five to ten billion peers. Clusters form regions, and regions form larger regions,
with as few levels of full shared folders as are needed. It stores no peers and draws no random
numbers. The latency of a claim follows from its hops, each of which waits for the first tick of any
bridge on that link.

Assumptions:

- Each peer independently misses one fifth of its ticks, and peers tick at unrelated times.
- Each hop takes one tick of a bridge, and the final hop takes one tick of the recipient.
- The claim is endorsed. A claim without an endorsement waits two more ticks per level upwards.
- Bridges fail independently.

`tests/simulation/test_scale_model.py` compares the model with simulated peers. It ignores drive
faults, human error and whether a claim is worth forwarding.
"""

from __future__ import annotations

from dataclasses import asdict
from functools import cache
from itertools import pairwise
from operator import mul
from typing import Any

from soma_protocol.limits import cluster_daily_max, link_daily_max, members_max
from soma_protocol.records import record

MAX_PEERS = 10**12
MAX_BRIDGES = 20
MISSED_TICK_RATE = 0.2
BRIDGE_FAILURE_RATES = (0.0, 0.1, 0.2)  # Fractions of all bridges.
HALF = 0.5
NEARLY_ALL = 0.9999

STEPS_PER_TICK = 50  # The time resolution of the model.
_MAX_TICKS = 24  # Every curve has converged by then.
_NEGLIGIBLE = 1e-9

# Bytes read per tick: a fixed cost, a cost per cluster member (its heartbeat, with its view of
# others, and its roster entry), and a cost per forwarded item.
TICK_BYTES = 6_500
MEMBER_BYTES = 2_600
ITEM_BYTES = 960
# The most forwarded items per tick in a cluster and in a region, at four ticks a day.
MAX_CLUSTER_ITEMS = link_daily_max // 4
MAX_REGION_ITEMS = cluster_daily_max // 4


@record
class SpreadEstimate:
    """The estimated latency, cost and reach of one claim in a network of a given size.

    Attributes:
        levels: The depth of the cluster hierarchy.
        half_ticks: The ticks until 50 % of the peers have the claim.
        nearly_all_ticks: The ticks until 99.99 % of the peers have it.
        peer_bytes: The bytes that a peer reads per tick, excluding its own cluster's publications.
        bridge_bytes: The same for a bridge.
        out_of_reach: The fraction of peers that never receive the claim, by percentage of failed
            bridges.
    """

    peers: int
    levels: int
    half_ticks: float
    nearly_all_ticks: float
    peer_bytes: int
    bridge_bytes: int
    out_of_reach: dict[str, float]

    def to_json(self) -> dict[str, Any]:
        """Return all fields as a dict for `--json` output."""
        return asdict(self)


def estimate_spread(peers: int, bridges: int) -> SpreadEstimate:
    """Estimate how fast, and at what cost, published knowledge spreads through a large network.

    The network has `peers` peers, and `bridges` peers forward between each two linked clusters.
    """
    curve = compute_coverage_curve(peers, bridges)
    level_fractions = _compute_level_fractions(peers, bridges)
    base_bytes = TICK_BYTES + min(peers, members_max) * MEMBER_BYTES
    linked = len(level_fractions) > 1
    return SpreadEstimate(
        peers=peers,
        levels=len(level_fractions),
        half_ticks=_find_ticks_until(curve, HALF),
        nearly_all_ticks=_find_ticks_until(curve, NEARLY_ALL),
        peer_bytes=base_bytes + MAX_CLUSTER_ITEMS * ITEM_BYTES * linked,
        bridge_bytes=(2 * base_bytes + (MAX_CLUSTER_ITEMS + MAX_REGION_ITEMS) * ITEM_BYTES)
        * linked,
        out_of_reach={
            f"{failure_rate:.0%}": sum(
                fraction * (1 - (1 - failure_rate**bridges) ** (2 * level))
                for level, fraction in enumerate(level_fractions)
            )
            for failure_rate in BRIDGE_FAILURE_RATES
        },
    )


def compute_coverage_curve(peers: int, bridges: int) -> list[float]:
    """Return the fraction of peers that a published claim has reached at each time step.

    Args:
        peers: The size of the network.
        bridges: The number of bridges per link.

    Returns:
        One value from 0 to 1 per step, with `STEPS_PER_TICK` steps in a tick.
    """
    level_curves = [
        [fraction * probability for probability in _compute_arrival_curve(2 * level, bridges)]
        for level, fraction in enumerate(_compute_level_fractions(peers, bridges))
    ]
    return [sum(values) for values in zip(*level_curves, strict=True)]


def _compute_level_fractions(peers: int, bridges: int) -> list[float]:
    """Return the fraction of peers reached by going 0, 1, 2, … levels up and down again."""
    fractions = [min(members_max / peers, 1)]
    reachable = members_max
    while reachable < peers:
        reachable *= (
            members_max - bridges
        ) // bridges  # A region reserves seats for its own bridges.
        fractions.append(min(reachable / peers, 1) - sum(fractions))
    return fractions


@cache
def _compute_arrival_curve(hops: int, bridges: int) -> list[float]:
    """Return the probability that a claim has arrived over `hops` hops, at each time step."""
    if not hops:
        return [1 - no_tick for no_tick in _compute_no_tick_curve(1)]
    no_tick = _compute_no_tick_curve(bridges)
    halves = [(a - b) / 2 for a, b in pairwise(no_tick) if a > _NEGLIGIBLE]
    # The probability that the hop takes exactly this many steps.
    hop_delay = [a + b for a, b in pairwise([0, *halves, 0])]
    previous_reversed = _compute_arrival_curve(hops - 1, bridges)[::-1]
    return [
        sum(map(mul, hop_delay, previous_reversed[-1 - step :]))
        for step in range(len(previous_reversed))
    ]


def _compute_no_tick_curve(peers: int) -> list[float]:
    """Return the probability that none of `peers` peers has ticked, at each time step."""
    times = [divmod(step, STEPS_PER_TICK) for step in range(_MAX_TICKS * STEPS_PER_TICK + 1)]
    return [
        (MISSED_TICK_RATE**ticks * (1 - (1 - MISSED_TICK_RATE) * step / STEPS_PER_TICK)) ** peers
        for ticks, step in times
    ]


def _find_ticks_until(curve: list[float], fraction: float) -> float:
    """Return the time in ticks at which a coverage curve reaches a fraction."""
    return (
        next(step for step, coverage in enumerate(curve) if coverage >= fraction) / STEPS_PER_TICK
    )
