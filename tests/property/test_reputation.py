"""Reputation is order-independent, decays over time and resists third-party lies."""

from __future__ import annotations

import random
from itertools import count

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from peer.home.storage import Home, create_home, state_keys
from peer.knowledge.reputation.scores import PROOF_WEIGHT, ReputationScorer
from soma_protocol import canonical
from soma_protocol.messages import (
    Body,
    Dispute,
    Endorsement,
    Insight,
    Item,
    ItemHead,
    Retraction,
    build_item,
)
from soma_protocol.reputation import (
    Experience,
    Reputation,
    beta_cdf,
    beta_quantile,
    compute_reputation,
)
from tests.support import homes
from tests.support.strategies import scaled_examples

ME = "core@lab.eu"
GOOD = "librarian@lab.eu"
BAD = "scout@lab.eu"
LIARS = tuple(f"liar{n}@lab.eu" for n in range(5))
DAY_MS = 24 * 3_600_000
experiences = st.builds(
    Experience, st.booleans(), st.integers(0, 400), st.floats(0.1, 5, allow_nan=False)
)


@given(st.lists(experiences), st.randoms(use_true_random=False))
def test_reputation_is_independent_of_evidence_order_and_within_bounds(
    history: list[Experience], rng: object
) -> None:
    """REP-1."""
    shuffled = list(history)
    rng.shuffle(shuffled)  # type: ignore[attr-defined]
    reputation = compute_reputation(history)
    assert reputation == compute_reputation(shuffled)
    assert 0 < reputation.lower_bound < reputation.expectation < 1


@pytest.mark.integration
@given(st.lists(experiences, max_size=8), experiences)
def test_good_experience_raises_reputation_bad_lowers_it_and_both_fade_over_time(
    history: list[Experience], added: Experience
) -> None:
    before = compute_reputation(history)
    after = compute_reputation([*history, added])
    assert (after.expectation >= before.expectation) == added.good or added.decayed_weight < 1e-12
    older = Experience(added.good, added.age_days + 1, added.weight)
    assert older.decayed_weight < added.decayed_weight
    half = Experience(added.good, added.age_days + (30 if added.good else 120), added.weight)
    assert half.decayed_weight == pytest.approx(added.decayed_weight / 2)


@pytest.mark.parametrize(("a", "b"), [(1, 1), (2, 1), (1, 6), (5.5, 2.25), (80, 40)])
def test_beta_quantile_matches_numerical_integration(a: float, b: float) -> None:
    low = beta_quantile(0.05, a, b)
    steps = 20_000
    below = sum(
        (x ** (a - 1)) * ((1 - x) ** (b - 1))
        for x in ((n + 0.5) / steps for n in range(steps))
        if x < low
    )
    total = sum(
        (x ** (a - 1)) * ((1 - x) ** (b - 1)) for x in ((n + 0.5) / steps for n in range(steps))
    )
    assert below / total == pytest.approx(0.05, abs=2e-3)
    assert beta_cdf(low, a, b) == pytest.approx(0.05)


# Reputation computed from a home


class World:
    """A home that stores items from any author."""

    def __init__(self, seed: int) -> None:
        rng = random.Random(seed)
        self.home: Home = create_home(":memory:", rng.randbytes)
        self.scorer = ReputationScorer(self.home, ME)
        self._salts = count()
        self.insights = {
            author: self.add_item(author, Insight(text="x")).id for author in (GOOD, BAD)
        }

    def add_item(self, author: str, body: Body, re: str | None = None) -> Item:
        salt = canonical.encode_base32(next(self._salts).to_bytes(16, "big"))
        item = build_item(ItemHead(author=author, kind=body.kind, salt=salt, at=1, re=re), body)
        homes.add_knowledge(self.home, item, "all", (), homes.get_age_days(self.home))
        return item

    def advance_days(self, days: int) -> None:
        with self.home.transaction():
            age_ms = homes.get_value(self.home, state_keys.AGE_MS)
            homes.set_value(self.home, state_keys.AGE_MS, age_ms + days * DAY_MS)

    def scores(self) -> list[Reputation]:
        return [self.scorer.get_reputation(author) for author in (GOOD, BAD, *LIARS)]


lies = st.lists(
    st.tuples(
        st.sampled_from(LIARS), st.sampled_from((GOOD, BAD)), st.booleans(), st.integers(0, 3)
    ),
    max_size=40,
)


@pytest.mark.integration
@settings(max_examples=scaled_examples(60))
@given(lies, st.integers(0, 2**32))
def test_untrusted_peers_opinions_do_not_change_reputation_of_an_insights_author(
    stances: list[tuple[str, str, bool, int]], seed: int
) -> None:
    """REP-1."""
    world = World(seed)
    world.add_item(ME, Endorsement(), world.insights[GOOD])
    world.add_item(ME, Dispute(reason="no"), world.insights[BAD])
    before = world.scores()
    own_insight = world.add_item(ME, Insight(text="mine")).id
    for liar, about, good, times in stances:
        body: Body = Endorsement() if good else Dispute(reason="no")
        for _ in range(times):
            opinion = world.add_item(liar, body, world.insights[about])
        liar_insight = world.add_item(liar, Insight(text="y"))
        for other in LIARS:
            world.add_item(other, body, liar_insight.id)
        world.add_item(liar, body, own_insight)
        if times:
            world.add_item(liar, Retraction(), opinion.id)
    assert world.scores()[:2] == before[:2]  # The liars' own scores follow REP-1.
    assert before[0].expectation == pytest.approx(2 / 3)
    assert before[1].expectation == pytest.approx(1 / 3)
    for author in (GOOD, BAD):
        counted = [evidence for evidence in world.scorer.list_evidence(author) if evidence.counts]
        assert [evidence.witness for evidence in counted] == [ME]
        others = [
            evidence for evidence in world.scorer.list_evidence(author) if not evidence.counts
        ]
        assert all(
            evidence.remaining_weight == 0 and evidence.ignored_reason for evidence in others
        )


@settings(max_examples=scaled_examples(40))
@given(st.lists(st.tuples(st.integers(0, 1), st.booleans()), max_size=12), st.integers(0, 99))
def test_only_own_newest_opinion_on_an_insight_affects_reputation_and_retracting_removes_it(
    stances: list[tuple[int, bool]], seed: int
) -> None:
    """REP-1."""
    world = World(seed)
    insights = [world.insights[GOOD], world.add_item(GOOD, Insight(text="z")).id]
    stance: dict[int, bool] = {}
    opinions = []
    for insight_index, good in stances:
        body: Body = Endorsement() if good else Dispute(reason="no")
        opinions.append(world.add_item(ME, body, insights[insight_index]))
        stance[insight_index] = good
    expected = Reputation(float(sum(stance.values())), float(len(stance) - sum(stance.values())))
    assert world.scorer.get_reputation(GOOD) == expected
    for opinion in opinions:
        world.add_item(ME, Retraction(), opinion.id)
    assert world.scorer.get_reputation(GOOD) == Reputation()


def test_reputation_evidence_fades_with_the_number_of_days_the_local_peer_was_active() -> None:
    """REP-1: half-lives are 30 days for good evidence and 120 days for bad."""
    world = World(1)
    world.add_item(ME, Endorsement(), world.insights[GOOD])
    world.add_item(ME, Dispute(reason="no"), world.insights[BAD])
    homes.add_proof(world.home, BAD, "equivocation", "key", 1)
    assert world.scorer.get_reputation(BAD) == Reputation(0, 1 + PROOF_WEIGHT)
    world.advance_days(30)
    assert world.scorer.get_reputation(GOOD).good == pytest.approx(0.5)
    (evidence,) = world.scorer.list_evidence(GOOD)
    assert (evidence.kind, evidence.age_days, evidence.counts) == ("endorsement", 30, True)
    assert evidence.remaining_weight == pytest.approx(0.5)
    world.advance_days(90)
    assert world.scorer.get_reputation(BAD).bad == pytest.approx((1 + PROOF_WEIGHT) / 2)
    assert {evidence.kind for evidence in world.scorer.list_evidence(BAD)} == {
        "dispute",
        "equivocation",
    }
