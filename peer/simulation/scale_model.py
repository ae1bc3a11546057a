"""A model of how insights spread through hierarchies that are too large to simulate.

All links at one level of the tree are alike, so the model samples a fixed number of links for each
level and direction, whatever the size of the network. A *flow* gives the number of insights that
pass a point at each time. A link delays a flow until its bridges tick and the review is over, and
queues the part that exceeds its budget. The samples come from a fixed seed.

`list_assumptions` states what is left out. `python -m benchmarks spread` fits `Parameters` to real
peers in 9 clusters, and tests the predictions in 27.
"""

from __future__ import annotations

from collections import defaultdict, deque
from itertools import accumulate
from math import ceil, prod
from typing import Any

from peer.core.text import format_count
from peer.simulation.rng import SeededRng
from peer.simulation.spread import MAX_DAYS, STEPS_PER_ROUND, Coverage, Experiment
from soma_protocol.limits import members_max
from soma_protocol.records import record, replace
from soma_protocol.relay import daily_forwarding_limit
from soma_protocol.routing.sketch import SKETCH_BYTES

MAX_PEERS = 10**12
MAX_BRIDGES = 20
BRIDGE_FAILURE_RATES = (0.0, 0.1, 0.2)  # Fractions of all bridges.
BUDGET_DAYS = 7  # A link may spend the budget of this many days at once.
BACKLOG_DAYS = 7  # An insight that has been queued for longer may use only half of the budget.

# Bytes read per tick: a fixed cost, and a cost per cluster member (its heartbeat, with its view of
# others, and its roster entry with its key box).
TICK_BYTES = 8_250
MEMBER_BYTES = 4_050

SKETCH_INSIGHTS = 10_000  # This many paragraphs of a manual fit into one sketch.
# The items that enter the top folder for one question, including itself and its candidate answers.
# `python -m benchmarks routing` measured 7.7 in 100 clusters.
TOP_ITEMS_PER_QUESTION = 8

_NEGLIGIBLE = 1e-7
_SAMPLES = 200  # Links per level and direction.
_SLOTS = _SAMPLES  # Time slots per round, so that the samples can tick in one slot each.
_MAX_MERGED_FLOWS = 8  # This many samples stand for all the children of a larger region.

_Flow = dict[int, float]  # The number of insights by time slot.


@record
class Parameters:
    """The delays that are fitted to a run of real peers.

    Attributes:
        review_rounds: How long the first bridge holds an insight for review.
        hop_rounds: The delay at each link, in addition to the wait for a bridge's tick.
        renewal_days: The time after which spent budget is available again.
    """

    review_rounds: int
    hop_rounds: int
    renewal_days: int


CALIBRATED = Parameters(review_rounds=2, hop_rounds=0, renewal_days=8)


def predict_coverage(
    experiment: Experiment, parameters: Parameters = CALIBRATED, *, with_budgets: bool = True
) -> Coverage:
    """Predict the coverage that `hierarchy.measure_coverage` would measure.

    Args:
        experiment: The network and its load.
        parameters: The delays.
        with_budgets: False describes an insight that finds room on every link.
    """
    sampler = _Sampler(experiment, parameters, with_budgets)
    published: list[_Flow] = [{0: experiment.insights}] * _SAMPLES
    empty: list[_Flow] = [{}] * _SAMPLES
    # Every folder below the top also has a link to its parent.
    link_counts = [children + (depth > 0) for depth, children in enumerate((*experiment.shape, 0))]
    upward: dict[int, list[_Flow]] = {}  # From one child into a folder, by that folder's depth.
    outgoing = published
    for depth, children in reversed(list(enumerate(experiment.shape))):
        review_rounds = 0 if upward else parameters.review_rounds
        upward[depth] = sampler.cross_links(outgoing, link_counts[depth], review_rounds)
        outgoing = _merge_flows(empty, upward[depth], children)
    downward = empty
    for depth, children in enumerate(experiment.shape):
        offered = _merge_flows(downward, upward[depth], children - 1)
        downward = sampler.cross_links(offered, link_counts[depth + 1], 0)
    return _compute_coverage(experiment, downward)


def _merge_flows(bases: list[_Flow], children: list[_Flow], child_count: int) -> list[_Flow]:
    """Return each base flow plus the flows of `child_count` children."""
    draws = min(child_count, _MAX_MERGED_FLOWS)
    merged: list[_Flow] = [defaultdict(float, base) for base in bases]
    for index, flow in enumerate(merged):
        for draw in range(draws):
            for slot, count in children[index - draw].items():
                flow[slot] += count * child_count / draws
    return merged


class _Sampler:
    """Passes flows through links whose bridges have random schedules."""

    def __init__(self, experiment: Experiment, parameters: Parameters, with_budgets: bool) -> None:
        self._experiment = experiment
        self._parameters = parameters
        self._with_budgets = with_budgets
        self._rng = SeededRng("scale model")

    def cross_links(self, flows: list[_Flow], link_count: int, review_rounds: int) -> list[_Flow]:
        """Return each flow as it leaves a link.

        Args:
            flows: The insights that appear in the source folder, for each sample.
            link_count: The number of links into the destination, which share its budget.
            review_rounds: How long a bridge holds each insight.
        """
        bridges = self._experiment.bridges
        daily_per_bridge = min(
            daily_forwarding_limit(link_count, bridges),
            max(self._experiment.daily_budget // bridges, 1),
        )
        budget = BUDGET_DAYS * bridges * daily_per_bridge
        hold_slots = (review_rounds + self._parameters.hop_rounds) * _SLOTS
        schedules = [self._rng.sample(range(_SLOTS), _SAMPLES) for _ in range(bridges)]
        results = []
        for flow, phases in zip(flows, zip(*schedules, strict=True), strict=True):
            ready: _Flow = defaultdict(float)
            for slot, count in flow.items():
                ready[min(self._find_tick(slot, phase, hold_slots) for phase in phases)] += count
            is_full = self._with_budgets and sum(ready.values()) > budget + _NEGLIGIBLE
            results.append(self._apply_budget(ready, budget, phases[0]) if is_full else ready)
        return results

    def _find_tick(self, slot: int, phase: int, hold_slots: int = 0) -> int:
        """Return when a bridge that ticks at `phase` of each round can forward an item."""
        slot += (phase - slot) % _SLOTS
        missed_permille = 10 * self._experiment.missed_percent
        while missed_permille and self._rng.roll_permille(missed_permille):
            slot += _SLOTS
        return self._find_tick(slot + hold_slots, phase) if hold_slots else slot

    def _apply_budget(self, ready: _Flow, budget: int, phase: int) -> _Flow:
        """Queue a flow as `peer.gossip.selection` queues unendorsed insights."""
        day_slots = self._experiment.rounds_per_day * _SLOTS
        start = -self._rng.randrange(day_slots)  # A bridge's days begin at any time.
        renewals = (self._find_tick(start + day * day_slots, phase) for day in range(MAX_DAYS + 1))
        recent: deque[tuple[int, float]] = deque()  # The slot and number of queued insights.
        spent: deque[tuple[int, float]] = deque()  # The day and number of forwarded insights.
        backlog = 0.0
        used = 0.0
        forwarded: _Flow = {}
        for slot in sorted({*ready, *renewals}):
            day = (slot - start) // day_slots
            if slot in ready:
                recent.append((slot, ready[slot]))
            while recent and slot - recent[0][0] >= BACKLOG_DAYS * day_slots:
                backlog += recent.popleft()[1]
            while spent and day - spent[0][0] >= self._parameters.renewal_days:
                used -= spent.popleft()[1]
            used_before = used
            while recent and used < budget:
                since, queued = recent.popleft()
                if used + queued > budget:
                    recent.appendleft((since, used + queued - budget))
                used = min(used + queued, budget)
            if backlog and (room := budget - budget // 2 - used) > 0:
                used += min(backlog, room)
                backlog -= min(backlog, room)
            if used - used_before > _NEGLIGIBLE:
                forwarded[slot] = used - used_before
                spent.append((day, used - used_before))
        return forwarded


def _compute_coverage(experiment: Experiment, incoming: list[_Flow]) -> Coverage:
    """Return the coverage in clusters that receive these flows and publish their own insights."""
    arrivals = [0.0] * (MAX_DAYS * experiment.rounds_per_day * STEPS_PER_ROUND + 1)
    for flow in incoming:
        for slot, count in flow.items():
            if (step := round(slot * STEPS_PER_ROUND / _SLOTS)) < len(arrivals):
                arrivals[step] += count / len(incoming)
    forwarded = list(accumulate(arrivals))
    missed = experiment.missed_percent / 100
    # Everyone but the author, or the bridge that brings an insight in, needs one more tick. A peer
    # has what was available at its latest tick, or what it had a round ago if it missed that tick.
    read: list[float] = []
    for step in range(len(forwarded)):
        last_round = forwarded[max(step - STEPS_PER_ROUND, 0) : step]
        available = (sum(last_round) + experiment.insights * len(last_round)) / STEPS_PER_ROUND
        earlier = read[step - STEPS_PER_ROUND] if step >= STEPS_PER_ROUND else 0
        read.append((1 - missed) * available + missed * earlier)
    deliveries = experiment.deliveries / experiment.clusters
    fractions = (
        (by_bridge + (experiment.cluster_peers - 1) * by_reader) / deliveries
        for by_bridge, by_reader in zip(forwarded, read, strict=True)
    )
    return Coverage(tuple(float(f"{fraction:.5g}") for fraction in fractions))


def resize_network(template: Experiment, peers: int) -> Experiment:
    """Return the experiment on the flattest balanced tree that has room for `peers` peers."""
    clusters = ceil(peers / template.cluster_peers)
    cluster_peers = ceil(peers / clusters)
    bridges = template.bridges
    max_children = (members_max - bridges) // bridges  # A region also seats its own bridges.
    depth = 0
    while max_children**depth < clusters:
        depth += 1
    shape: tuple[int, ...] = ()
    for remaining in range(depth, 0, -1):
        children = ceil(clusters ** (1 / remaining) - _NEGLIGIBLE)
        shape = (children, *shape)
        clusters = ceil(clusters / children)
    return replace(template, shape=shape, cluster_peers=cluster_peers)


def estimate_network(experiment: Experiment, parameters: Parameters = CALIBRATED) -> dict[str, Any]:
    """Estimate the latency, cost and reach of gossip in one network, for `--json` output.

    Returns:
        The times for a single insight on idle links, and under `loaded` those for the experiment's
        load. `peer_bytes` is read in a tick without new items. `out_of_reach` is the fraction of
        peers that an insight cannot reach, by the percentage of failed bridges. `questions` is
        the result of `estimate_questions`.
    """
    return {
        "shape": experiment.shape,
        "levels": experiment.levels,
        **predict_coverage(experiment, parameters, with_budgets=False).summarize(),
        "loaded": predict_coverage(experiment, parameters).summarize(),
        "peer_bytes": TICK_BYTES + experiment.cluster_peers * MEMBER_BYTES,
        "questions": estimate_questions(experiment, parameters),
        "out_of_reach": {
            f"{rate:.0%}": _estimate_unreachable(experiment, rate) for rate in BRIDGE_FAILURE_RATES
        },
    }


def estimate_questions(
    experiment: Experiment, parameters: Parameters = CALIBRATED
) -> dict[str, float] | None:
    """Estimate the limits of routed questions on full links, or return None for a single cluster.

    Returns:
        `hops` is the length of the longest route. `sketched` is the fraction of the load that fits
        into the sketches in the top folder. `daily_questions` can pass that folder, for all peers
        together. `sketch_bytes` is the uncompressed size of the sketches in the widest folder.
    """
    if not experiment.shape:
        return None
    top_links = experiment.shape[0]
    branch_insights = experiment.insights * experiment.clusters // top_links
    daily_budget = min(daily_forwarding_limit(top_links, 1), experiment.daily_budget)
    # Questions and their answers may exceed the budget by half.
    daily_items = top_links * daily_budget / 2 * BUDGET_DAYS / parameters.renewal_days
    return {
        "hops": 2 * len(experiment.shape),
        "sketched": SKETCH_INSIGHTS / max(branch_insights, SKETCH_INSIGHTS),
        "daily_questions": daily_items / TOP_ITEMS_PER_QUESTION,
        "sketch_bytes": max(experiment.shape) * experiment.bridges * SKETCH_BYTES,
    }


def _estimate_unreachable(experiment: Experiment, failure_rate: float) -> float:
    """Return the fraction of routes that contain a link whose bridges have all failed."""
    shape = experiment.shape
    intact = 1 - failure_rate**experiment.bridges
    return sum(
        (children - 1) / prod(shape[: depth + 1]) * (1 - intact ** (2 * (len(shape) - depth)))
        for depth, children in enumerate(shape)
    )


def list_assumptions(experiment: Experiment, parameters: Parameters = CALIBRATED) -> dict[str, str]:
    """Return the assumptions behind a prediction, by subject."""
    return {
        "topology": (
            f"A balanced tree of clusters of up to {experiment.cluster_peers:,} peers. Regions"
            " contain only bridges."
        ),
        "bridges": (
            f"{format_count(experiment.bridges, 'bridge')} per link (`peer network link add` "
            "creates one). A hop waits for a bridge's next tick."
        ),
        "review": (
            f"An insight is held for {format_count(parameters.review_rounds, 'round')}, only in"
            " its own cluster. Nobody disputes it."
        ),
        "budget": (
            f"A link may carry {format_count(experiment.daily_budget, 'item')} a day, or less"
            f" into a region with many links. It can spend the budget of {BUDGET_DAYS} days at once"
            f" and regains it after {parameters.renewal_days}. Items queued for {BACKLOG_DAYS} days"
            " use only half of it."
        ),
        "load": (
            f"Each cluster publishes {format_count(experiment.insights, 'insight')} in one round."
            " Nothing else uses the links."
        ),
        "ticks": (
            f"{format_count(experiment.rounds_per_day, 'round')} a day. Each machine ticks at its"
            f" own random point of the round and misses {experiment.missed_percent} % of its ticks."
            " Ticks and drives take no time."
        ),
        "routing": (
            f"A sketch holds {SKETCH_INSIGHTS:,} insights. Every question passes the top folder and"
            f" brings {TOP_ITEMS_PER_QUESTION} items into it."
        ),
        "evidence": (
            "The model was fitted to 9 simulated clusters and tested on 27 (162 peers) with"
            " reduced budgets. Anything larger is extrapolated."
        ),
    }
