"""Tests that the analytic model of `peer simulate levels` matches simulated peers.

The latencies from publication to processing are compared with a Kolmogorov-Smirnov test at the 1 %
significance level.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from math import inf, sqrt
from typing import Any

import pytest

from peer.simulation import checkers, scale_model
from peer.simulation.parsing import list_page_item_ids, parse_document, parse_page_path
from peer.simulation.plan import Plan
from peer.simulation.rng import SeededRng
from peer.simulation.run import run_simulation
from peer.simulation.scenario import Scenario, load_scenario, parse_scenario

KS_COEFFICIENT = 1.628  # Divided by √n, this is the critical value at the 1 % level.
FIRST_CLAIM_ROUND = 1  # The peers discover each other in the round before.
OBSERVED_TICKS = 2  # More than 95 % of peers have a claim by then.


class LatencyRecorder:
    """A checker that records latencies and makes peers miss ticks at the model's rate."""

    def __init__(self, world: Any) -> None:
        self.world = world
        self.published: dict[str, int] = {}
        self.author: dict[str, str] = {}
        self.processed = defaultdict[str, dict[str, int]](dict)

    def __getattr__(self, name: str) -> Any:
        return lambda *_: None

    def on_file_written(self, instance: Any, path: str, data: bytes) -> None:
        page_path = parse_page_path(path)
        page = parse_document(data)
        if page_path is not None and page_path.location == "feed" and page is not None:
            for item_id in list_page_item_ids(page.body):
                self.published.setdefault(item_id, self.world.now_ms)
                self.author[item_id] = instance.name

    def on_item_processed(self, instance: Any, item_id: str) -> None:
        self.processed[item_id][instance.name] = self.world.now_ms

    def on_round_end(self) -> None:
        for name, instance in self.world.instances.items():
            rng = SeededRng(self.world.seed, "misses", name, self.world.round)
            instance.powered_on = self.world.round < FIRST_CLAIM_ROUND or not rng.roll_permille(
                int(1000 * scale_model.MISSED_TICK_RATE)
            )


def measure_latencies(scenario: Scenario, seed: int, authors: int, rounds: int) -> list[float]:
    """Return each claim's latency to each peer in ticks, with infinity if it did not arrive.

    Each author publishes one claim per round.
    """
    plan = Plan(scenario, seed, ticks=FIRST_CLAIM_ROUND + rounds + OBSERVED_TICKS, quiet=0)
    names = plan.list_peer_names()
    slots = {
        f"{name}:{FIRST_CLAIM_ROUND + offset}"
        for name in names[:authors]
        for offset in range(rounds)
    }
    recorders = list[LatencyRecorder]()

    def create_recorder(world: Any) -> list[LatencyRecorder]:
        recorders.append(LatencyRecorder(world))
        return recorders

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(checkers, "create_checkers", create_recorder)
        run_simulation(replace(plan, messages=frozenset(slots)))
    recorder = recorders[0]
    return [
        (recorder.processed[item_id].get(recipient, inf) - published) / scenario.every_ms
        for item_id, published in recorder.published.items()
        for recipient in names
        if recipient != recorder.author[item_id]
    ]


def compute_ks_distance(times: Sequence[float], curve: Sequence[float]) -> float:
    """Return the largest gap between the measured and expected distributions.

    Latencies beyond the observed ticks are ignored, which can only make the test more lenient.
    """
    observed = sorted(time for time in times if time < OBSERVED_TICKS)
    expected = [curve[round(time * scale_model.STEPS_PER_TICK)] for time in observed]
    return max(
        max(abs(fraction - rank / len(times)), abs(fraction - (rank + 1) / len(times)))
        for rank, fraction in enumerate(expected)
    )


def assert_matches_model(
    scenario: Scenario, seed: int, authors: int, rounds: int, bridges: int = 1
) -> None:
    """Assert that a scenario's claim latencies are consistent with the model."""
    times = measure_latencies(scenario, seed, authors, rounds)
    distance = compute_ks_distance(
        times, scale_model.compute_coverage_curve(scenario.peers[0], bridges)
    )
    # Latencies that share a claim or a recipient are correlated, so they count only once.
    sample_size = max(authors * rounds, scenario.peers[0])
    assert distance < KS_COEFFICIENT / sqrt(sample_size), f"distance {distance:.3f}"


def make_cluster_scenario(peers: int) -> Scenario:
    return parse_scenario(
        f'about = "x"\npeers = {peers}\nticks = 1\n[traffic]\ninsight = 100\n', "x"
    )


@pytest.mark.slow
def test_time_for_insight_to_reach_20_simulated_peers_matches_analytical_model() -> None:
    assert_matches_model(make_cluster_scenario(20), 1, authors=20, rounds=3)


@pytest.mark.slow  # A round is quadratic in the peers; 1,000 took over 40 minutes.
@pytest.mark.parametrize(("peers", "rounds"), [(50, 4), (200, 1)])
def test_time_for_insight_to_spread_in_larger_clusters_matches_analytical_model(
    peers: int, rounds: int
) -> None:
    assert_matches_model(make_cluster_scenario(peers), 2, authors=50, rounds=rounds)


@pytest.mark.parametrize("peers", [5, pytest.param(20, marks=pytest.mark.slow)])
def test_bytes_read_per_simulated_tick_match_scale_model(peers: int) -> None:
    result = run_simulation(
        Plan(load_scenario("five-at-home"), 1, peers=peers, ticks=6, quiet=0, faults={})
    )
    last = result.rounds[-1]
    assert last.read_bytes / last.ticks == pytest.approx(
        scale_model.estimate_spread(peers, 3).peer_bytes, rel=0.15
    )
