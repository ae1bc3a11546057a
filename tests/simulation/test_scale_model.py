"""Tests that the model of `peer network simulate levels` matches simulated peers.

Within one cluster, the latencies are compared with a Kolmogorov-Smirnov test at the 1 %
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
from peer.simulation.hierarchy import measure_coverage
from peer.simulation.parsing import list_page_item_ids, parse_document, parse_page_path
from peer.simulation.plan import Plan, Scenario
from peer.simulation.rng import SeededRng
from peer.simulation.run import run_simulation
from peer.simulation.scenario import load_scenario, parse_scenario
from peer.simulation.spread import HALF, NEARLY_ALL, STEPS_PER_ROUND, Experiment
from soma_protocol import limits

KS_COEFFICIENT = 1.628  # Divided by √n, this is the critical value at the 1 % level.
MISSED_PERCENT = 20
FIRST_INSIGHT_ROUND = 1  # The peers discover each other in the round before.
OBSERVED_TICKS = 2  # More than 95 % of peers have an insight by then.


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
            instance.powered_on = self.world.round < FIRST_INSIGHT_ROUND or not rng.roll_permille(
                10 * MISSED_PERCENT
            )


def measure_latencies(scenario: Scenario, seed: int, authors: int, rounds: int) -> list[float]:
    """Return each insight's latency to each peer in ticks, with infinity if it did not arrive.

    Each author publishes one insight per round.
    """
    plan = Plan(scenario, seed, ticks=FIRST_INSIGHT_ROUND + rounds + OBSERVED_TICKS, quiet=0)
    names = plan.list_peer_names()
    slots = {
        f"{name}:{FIRST_INSIGHT_ROUND + offset}"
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
    expected = [curve[round(time * STEPS_PER_ROUND)] for time in observed]
    return max(
        max(abs(fraction - rank / len(times)), abs(fraction - (rank + 1) / len(times)))
        for rank, fraction in enumerate(expected)
    )


def assert_matches_model(scenario: Scenario, seed: int, authors: int, rounds: int) -> None:
    """Assert that a scenario's insight latencies are consistent with the model."""
    times = measure_latencies(scenario, seed, authors, rounds)
    experiment = Experiment((), scenario.peers[0], missed_percent=MISSED_PERCENT)
    distance = compute_ks_distance(times, scale_model.predict_coverage(experiment).fractions)
    # Latencies that share an insight or a recipient are correlated, so they count only once.
    sample_size = max(authors * rounds, scenario.peers[0])
    assert distance < KS_COEFFICIENT / sqrt(sample_size), f"distance {distance:.3f}"


def make_cluster_scenario(peers: int) -> Scenario:
    return parse_scenario(
        f'description = "x"\npeers = {peers}\nticks = 1\n[traffic]\ninsight = 100\n', "x"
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


@pytest.mark.integration
@pytest.mark.parametrize("peers", [5, pytest.param(20, marks=pytest.mark.slow)])
def test_bytes_read_per_simulated_tick_match_scale_model(peers: int) -> None:
    result = run_simulation(
        Plan(load_scenario("five-at-home"), 1, peers=peers, ticks=6, quiet=0, faults={})
    )
    last = result.rounds[-1]
    assert last.read_bytes / last.ticks == pytest.approx(
        scale_model.estimate_network(Experiment((), peers))["peer_bytes"], rel=0.15
    )


@pytest.mark.integration
@pytest.mark.parametrize(
    "experiment",
    [
        Experiment((3, 2), 3),
        Experiment((3,), 4, bridges=2, insights=3),
        Experiment((3,), 2, insights=8, daily_budget=1, rounds_per_day=1),
    ],
    ids=["three levels", "two bridges", "full links"],
)
@pytest.mark.slow
def test_model_predicts_coverage_in_a_small_hierarchy_of_real_peers(experiment: Experiment) -> None:
    budget = limits.link_daily_max
    measured = measure_coverage(experiment, 1)
    predicted = scale_model.predict_coverage(experiment)
    assert limits.link_daily_max == budget
    assert measured.fractions[-1] == predicted.fractions[-1] == 1
    for fraction in (HALF, NEARLY_ALL):
        assert predicted.find_rounds_until(fraction) == pytest.approx(
            measured.find_rounds_until(fraction), rel=0.25
        )


@pytest.mark.integration
@pytest.mark.parametrize(("bridges", "half", "lost"), [(2, 3.2, 0.22), (3, 2.5, 0.047)])
def test_model_matches_monte_carlo_results_for_routes_of_six_hops(
    bridges: int, half: float, lost: float
) -> None:
    """The expected values come from sampling a million routes without a review."""
    experiment = Experiment((90, 332, 332), 1_000, bridges, rounds_per_day=1, missed_percent=20)
    estimate = scale_model.estimate_network(
        experiment, replace(scale_model.CALIBRATED, review_rounds=0)
    )
    assert estimate["half_ticks"] == pytest.approx(half, abs=0.1)
    assert estimate["out_of_reach"]["20%"] == pytest.approx(lost, rel=0.03)
    assert estimate["out_of_reach"]["0%"] == 0


def test_predicted_arrivals_never_exceed_the_budget_of_the_last_link() -> None:
    experiment = Experiment((100,), 1_000, insights=1_000, rounds_per_day=1)
    coverage = scale_model.predict_coverage(experiment)
    forwarded = (coverage.get_fraction(7) * experiment.clusters - 1) * experiment.insights
    assert forwarded == pytest.approx(7 * limits.link_daily_max, rel=0.01)
    assert coverage.find_rounds_until(HALF) is None


@pytest.mark.parametrize("peers", [2, 1_000, 1_001, 999_000, 10**6, 10**12])
@pytest.mark.parametrize("bridges", [1, 20])
def test_resized_network_has_room_for_its_peers_and_bridges(peers: int, bridges: int) -> None:
    experiment = scale_model.resize_network(Experiment((), 1_000, bridges), peers)
    assert peers <= experiment.peers < 1.1 * peers
    assert all((children + 1) * bridges <= limits.members_max for children in experiment.shape)


def test_top_folder_limits_questions_whatever_lies_below_it() -> None:
    small = scale_model.estimate_questions(Experiment((10, 10), insights=500))
    large = scale_model.estimate_questions(Experiment((100, 100, 100), insights=500))
    assert small is not None
    assert large is not None
    assert (small["hops"], large["hops"]) == (4, 6)
    assert (small["sketched"], large["sketched"]) == (1, 0.002)
    assert small["daily_questions"] == large["daily_questions"]
    assert scale_model.estimate_questions(Experiment(())) is None
