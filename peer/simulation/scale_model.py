"""How far and how fast a claim goes in a network too large to play: five peers to ten billion.

Clusters are members of regions, and these of further regions: as few levels of full shares as hold
all. Peers are not stored, and nothing is drawn: how long a claim takes follows from the hops on its
way, each the first tick of one of the bridges there. What is assumed:

- a peer misses a fifth of its ticks, each by chance, and peers tick at any time, as it suits them;
- each hop of a claim takes a tick of one bridge, and its last one a tick of the reader;
- somebody vouches for the claim; one that nobody vouched for waits two ticks more a level upwards;
- which bridges are gone is chance, too.

`tests/simulation/test_scale_model.py` holds this against peers that `run` plays. Not here: what goes
wrong with drives and people, and whether a claim is worth to be carried.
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
BRIDGE_FAILURE_RATES = (0.0, 0.1, 0.2)  # of all bridges
HALF = 0.5
NEARLY_ALL = 0.9999

STEPS_PER_TICK = 50  # of a tick, in which time is counted here
_MAX_TICKS = 24  # by then all know it, whatever is asked
_NEGLIGIBLE = 1e-9

# What a tick reads, bytes: always; of each member of the cluster (its heartbeat, with what that
# shows of others, and its line of the roster); of a carried item.
TICK_BYTES = 6_500
MEMBER_BYTES = 2_600
ITEM_BYTES = 960
# And how many of these in a tick at most, where there are four a day: in a cluster, in a region.
MAX_CLUSTER_ITEMS = link_daily_max // 4
MAX_REGION_ITEMS = cluster_daily_max // 4


@record
class SpreadEstimate:
    """What becomes of a claim in a network of this size.

    `half_ticks`, `nearly_all_ticks`: until 50 and 99.99 % of the peers know it. `peer_bytes`,
    `bridge_bytes`: what a tick reads, beside what its own cluster publishes. `out_of_reach`: how
    many of the peers (0 to 1) never hear of it, by how many of the bridges are gone.
    """

    peers: int
    levels: int
    half_ticks: float
    nearly_all_ticks: float
    peer_bytes: int
    bridge_bytes: int
    out_of_reach: dict[str, float]

    def to_json(self) -> dict[str, Any]:
        """Everything, for `--json`."""
        return asdict(self)


def estimate_spread(peers: int, bridges: int) -> SpreadEstimate:
    """How a claim of anybody spreads where each link has so many bridges."""
    curve = compute_coverage_curve(peers, bridges)
    near = _compute_level_fractions(peers, bridges)
    share = TICK_BYTES + min(peers, members_max) * MEMBER_BYTES
    linked = len(near) > 1
    return SpreadEstimate(
        peers=peers,
        levels=len(near),
        half_ticks=_find_ticks_until(curve, HALF),
        nearly_all_ticks=_find_ticks_until(curve, NEARLY_ALL),
        peer_bytes=share + MAX_CLUSTER_ITEMS * ITEM_BYTES * linked,
        bridge_bytes=(2 * share + (MAX_CLUSTER_ITEMS + MAX_REGION_ITEMS) * ITEM_BYTES) * linked,
        out_of_reach={
            f"{gone:.0%}": sum(
                share * (1 - (1 - gone**bridges) ** (2 * up)) for up, share in enumerate(near)
            )
            for gone in BRIDGE_FAILURE_RATES
        },
    )


def compute_coverage_curve(peers: int, bridges: int) -> list[float]:
    """How many of all (0 to 1) know a claim 0, 1, 2 … parts of a tick after it was published."""
    ways = [
        [share * part for part in _compute_arrival_curve(2 * up, bridges)]
        for up, share in enumerate(_compute_level_fractions(peers, bridges))
    ]
    return [sum(parts) for parts in zip(*ways, strict=True)]


def _compute_level_fractions(peers: int, bridges: int) -> list[float]:
    """How many of all are reached over 0, 1, 2 … levels up, and as many down."""
    found = [min(members_max / peers, 1)]
    within = members_max
    while within < peers:
        within *= (members_max - bridges) // bridges  # a region has bridges of its own
        found.append(min(within / peers, 1) - sum(found))
    return found


@cache
def _compute_arrival_curve(hops: int, bridges: int) -> list[float]:
    """How likely a reader behind so many hops knows a claim, at each part of a tick."""
    if not hops:
        return [1 - left for left in _compute_no_tick_curve(1)]
    left = _compute_no_tick_curve(bridges)
    halves = [(a - b) / 2 for a, b in pairwise(left) if a > _NEGLIGIBLE]
    first = [a + b for a, b in pairwise([0, *halves, 0])]  # the chance to be carried just then
    before = _compute_arrival_curve(hops - 1, bridges)[::-1]
    return [sum(map(mul, first, before[-1 - now :])) for now in range(len(before))]


def _compute_no_tick_curve(peers: int) -> list[float]:
    """How likely none of so many peers has ticked yet, at each part of a tick."""
    times = [divmod(part, STEPS_PER_TICK) for part in range(_MAX_TICKS * STEPS_PER_TICK + 1)]
    return [
        (MISSED_TICK_RATE**n * (1 - (1 - MISSED_TICK_RATE) * part / STEPS_PER_TICK)) ** peers
        for n, part in times
    ]


def _find_ticks_until(curve: list[float], fraction: float) -> float:
    """After how many ticks so many know it."""
    return next(part for part, known in enumerate(curve) if known >= fraction) / STEPS_PER_TICK
