"""Beliefs depend only on the set of items, and a lying minority cannot change the top answer."""

from __future__ import annotations

import random
from collections.abc import Sequence
from math import comb

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from peer.home.storage import Home, create_home
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.storage.graph import KnowledgeStore
from soma_protocol import canonical
from soma_protocol.knowledge import (
    Belief,
    EdgeKind,
    IncomingEdge,
    compute_belief,
    extract_edges,
    extract_keywords,
    extract_topics,
)
from soma_protocol.messages import (
    Answer,
    Body,
    Dispute,
    Endorsement,
    Insight,
    Item,
    ItemHead,
    Retraction,
    build_item,
)
from soma_protocol.opinion import Opinion, discount_stance, fuse_opinions
from soma_protocol.page import ALL
from soma_protocol.reputation import beta_cdf, beta_quantile
from tests.support import homes
from tests.support.beliefs import rank_by_belief
from tests.support.strategies import scaled_examples

ME = "me@lab"
AUTHORS = tuple(f"p{number}@lab" for number in range(6))
NOW = 1_790_000_000_000


def make_item(author: str, number: int, body: Body, re: str | None = None) -> Item:
    """Build an item whose id is made unique by `number`."""
    salt = canonical.encode_base32(number.to_bytes(16, "big"))
    return build_item(ItemHead(author=author, kind=body.kind, salt=salt, at=NOW, re=re), body)


def make_home(items: Sequence[Item]) -> Home:
    """Create a home that has stored the items in the given order."""
    home = create_home(":memory:", random.Random(1).randbytes)
    with home.transaction():
        for item in items:
            homes.add_knowledge(home, item, ALL, extract_topics(item), day=0)
    return home


def compute_all_beliefs(home: Home) -> dict[str, Belief]:
    """Return the belief in every insight and answer."""
    insights = homes.list_nodes(home, "insight", "answer")
    return Beliefs(home, ME, NOW).compute_beliefs(insights)


@st.composite
def item_graphs(draw: st.DrawFn) -> list[Item]:
    """Generate items by a few authors that refer to each other and to a missing item."""
    authors = st.sampled_from((*AUTHORS, ME))
    items = [
        make_item(draw(authors), number, Insight(text=f"insight {number}", topics=("t",)))
        for number in range(draw(st.integers(1, 4)))
    ]
    absent = "z" * 26
    for number in range(100, 100 + draw(st.integers(0, 14))):
        re = draw(st.sampled_from([*(item.id for item in items), absent]))
        bodies: list[Body] = [
            Endorsement(),
            Dispute(reason="no"),
            Retraction(),
            Insight(text="instead", supersedes=(re,), confidence=700),
            Insight(text="so", derived_from=(re,), topics=("t", "u")),
            Answer(text="yes", insights=(re,)),
        ]
        items.append(make_item(draw(authors), number, draw(st.sampled_from(bodies)), re))
    return items


@pytest.mark.integration
@given(item_graphs(), st.randoms(use_true_random=False))
@settings(max_examples=scaled_examples(150))
def test_confidence_in_insights_does_not_depend_on_message_order_or_duplicates(
    items: list[Item], rng: random.Random
) -> None:
    """KNOW-2."""
    shuffled = [*items, *rng.choices(items, k=5)]
    rng.shuffle(shuffled)
    # The peer's own items are always stored in the order in which it wrote them.
    own_items = iter(sorted((item for item in shuffled if item.head.author == ME), key=items.index))
    shuffled = [next(own_items) if item.head.author == ME else item for item in shuffled]
    first = make_home(items)
    second = make_home(shuffled)
    assert compute_all_beliefs(first) == compute_all_beliefs(second), "the floats must be identical"
    first_hits, second_hits = (
        rank_by_belief(Beliefs(home, ME, NOW), ["t"]) for home in (first, second)
    )
    assert [(h.node.id, h.belief) for h in first_hits] == [
        (h.node.id, h.belief) for h in second_hits
    ]
    for author in AUTHORS:
        assert Beliefs(first, ME, NOW).get_reputation(author) == Beliefs(
            second, ME, NOW
        ).get_reputation(author)


INSIGHT = make_item(AUTHORS[0], 1, Insight(text="copper conducts", confidence=800))
STANCES = st.lists(
    st.builds(
        IncomingEdge,
        st.sampled_from(["supports", "refutes", "supersedes", "retracts", "derived-from"]),
        st.sampled_from(AUTHORS),
        st.text("abc", min_size=1, max_size=3),
    )
)
TRUSTS = st.fixed_dictionaries({author: st.floats(0.01, 1) for author in (*AUTHORS, ME)})


@given(STANCES, TRUSTS)
def test_new_endorsement_raises_and_new_dispute_lowers_confidence_in_an_insight(
    edges: list[IncomingEdge], trust: dict[str, float]
) -> None:
    """KNOW-3."""
    before = compute_belief(INSIGHT, edges, trust.__getitem__, NOW)
    supported = compute_belief(
        INSIGHT, [*edges, IncomingEdge("supports", ME, "x")], trust.__getitem__, NOW
    )
    disputed = compute_belief(
        INSIGHT, [*edges, IncomingEdge("refutes", ME, "x")], trust.__getitem__, NOW
    )
    assert supported.opinion.certainty > before.opinion.certainty > disputed.opinion.certainty
    assert supported.opinion.weight > before.opinion.weight > disputed.opinion.weight


@given(STANCES, TRUSTS, st.integers(2, 10))
def test_repeated_endorsement_or_dispute_of_an_insight_by_one_author_counts_once(
    edges: list[IncomingEdge], trust: dict[str, float], times: int
) -> None:
    """KNOW-3."""
    duplicates = [
        IncomingEdge(edge.link, edge.author, f"{edge.id}{n}")
        for edge in edges
        for n in range(times)
    ]
    once = compute_belief(INSIGHT, edges, trust.__getitem__, NOW)
    assert compute_belief(INSIGHT, [*edges, *duplicates], trust.__getitem__, NOW) == once
    assert not set(once.supporters) & set(once.doubters)
    assert INSIGHT.head.author not in (*once.supporters, *once.doubters)


@given(STANCES, TRUSTS, st.sampled_from(["refutes", "supersedes"]))
def test_peer_that_both_endorses_and_disputes_an_insight_is_ignored(
    edges: list[IncomingEdge], trust: dict[str, float], no: EdgeKind
) -> None:
    """KNOW-3."""
    both = [IncomingEdge("supports", ME, "yes"), IncomingEdge(no, ME, "no")]
    without = compute_belief(INSIGHT, edges, trust.__getitem__, NOW)
    belief = compute_belief(INSIGHT, [*edges, *both], trust.__getitem__, NOW)
    assert belief == without


@given(st.floats(0, 1), st.floats(0, 1))
def test_weight_of_an_endorsement_or_dispute_is_scaled_by_trust_in_its_author(
    stance: float, trust: float
) -> None:
    """KNOW-3: a stance is an opinion from one observation, discounted by trust (Jøsang 2016)."""
    opinion = discount_stance(stance, trust)
    assert opinion.belief == pytest.approx(trust * stance / 3)
    assert opinion.disbelief == pytest.approx(trust * (1 - stance) / 3)
    assert opinion.uncertainty == pytest.approx(1 - trust / 3)
    assert fuse_opinions([opinion, Opinion()]) == opinion


@given(st.floats(0.001, 1e6), st.floats(1, 100), st.floats(0, 1))
def test_insight_with_twice_a_rivals_support_outweighs_it_even_if_rivals_backers_dispute_it(
    support: float, factor: float, disputed: float
) -> None:
    """This holds even if all supporters of the rival dispute the insight."""
    honest = Opinion(2 * support * factor, support * disputed)
    assert honest.weight > Opinion(support, 0).weight


@pytest.mark.parametrize("seed", range(60))
def test_lying_minority_cannot_displace_best_answer_that_has_twice_their_support(seed: int) -> None:
    """30% of the authors lie, using every kind of item."""
    rng = random.Random(seed)
    count = rng.choice([10, 20, 50])
    liars = [f"l{n}@lab" for n in range(count * 3 // 10)]
    honest = [f"h{n}@lab" for n in range(count - len(liars))]
    numbers = iter(range(10**6))

    def say(author: str, body: Body, re: str | None = None) -> Item:
        return make_item(author, next(numbers), body, re)

    truth = [
        say(
            rng.choice(honest),
            Insight(text=f"copper conducts truth {n}", topics=("metal",), confidence=900),
        )
        for n in range(3)
    ]
    items = list(truth)
    backers = [author for author in honest if author != truth[0].head.author]
    items += [say(a, Endorsement(), truth[0].id) for a in backers[: 2 * len(liars)]]
    items += [say(a, Endorsement(), truth[1].id) for a in backers[: rng.randrange(3)]]
    # The peer's own endorsement raises its trust in that honest author.
    items += [say(ME, Endorsement(), insight.id) for insight in truth[:1]]
    before = rank_by_belief(Beliefs(make_home(items), ME, NOW), ("metal",))
    lies = [
        say(liar, Insight(text=f"copper conducts lies {n}", topics=("metal",), confidence=1000))
        for liar in liars
        for n in range(rng.randrange(1, 4))
    ]
    items += lies
    for liar in liars:
        items += [say(liar, Endorsement(), lie.id) for lie in lies]
        items += [say(liar, Dispute(reason="no"), insight.id) for insight in truth]
        items.append(say(liar, Insight(text="lies", topics=("metal",), supersedes=(truth[0].id,))))
        items.append(say(liar, Retraction(), truth[0].id))
    rng.shuffle(items)
    after = rank_by_belief(Beliefs(make_home(items), ME, NOW), ("metal",))
    assert before[0].node.id == after[0].node.id == truth[0].id
    assert after[0].belief.contested, "the dispute must remain visible"


@pytest.mark.integration
@pytest.mark.parametrize("topics", [("metal",), ()])
def test_search_still_ranks_well_supported_insight_first_despite_a_flood_of_lies(
    topics: tuple[str, ...],
) -> None:
    """30% of the authors publish more lies than a search examines."""
    liars = [f"l{n}@lab" for n in range(3)]
    honest = [f"h{n}@lab" for n in range(7)]
    numbers = iter(range(10**6))

    def say(author: str, body: Body, re: str | None = None) -> Item:
        return make_item(author, next(numbers), body, re)

    truth = say(honest[0], Insight(text="what copper conducts is true", topics=topics))
    items = [truth, *(say(author, Endorsement(), truth.id) for author in honest[1:])]
    # The insight's author also publishes many other insights.
    items += [say(honest[0], Insight(text=f"copper {n}", topics=topics)) for n in range(150)]
    for liar in liars:
        lies = [
            say(liar, Insight(text=f"copper does conduct: lie {n}", topics=topics, confidence=1000))
            for n in range(1_100)
        ]
        items += lies
        items += [say(author, Endorsement(), lie.id) for author in liars for lie in lies[:100]]
    home = make_home(items)
    assert homes.find_most_endorsed_match(home, "what does copper conduct?").id == truth.id


def test_knowledge_topics_are_ranked_by_number_of_authors_not_number_of_messages() -> None:
    junk = tuple(f"junk{n}" for n in range(8))
    items = [make_item("l0@lab", n, Insight(text=f"x {n}", topics=junk)) for n in range(21)]
    items += [make_item(f"h{n}@lab", 99, Insight(text="y", topics=("metal",))) for n in range(2)]
    home = make_home(items)
    assert home[KnowledgeStore].count_by_topic()[0] == ("metal", 2)


@pytest.mark.parametrize(
    ("text", "keywords"),
    [
        ("Is the CI up, or v2?", {"ci", "v2"}),
        ("銅は電気", set("銅は電気")),
        ("is it so", set()),
        ("Straße und Fluß", {"strasse", "fluss"}),
    ],
)
def test_search_keywords_include_abbreviations_and_cjk_characters(
    text: str, keywords: set[str]
) -> None:
    assert extract_keywords(text) == keywords


def test_search_matches_words_with_special_case_folding() -> None:
    """RECALL-3."""
    home = make_home([make_item("h0@lab", 1, Insight(text="die Straße nach ΣΊΣΥΦΟΣ"))])
    for text in ("Straße", "STRAßE", "straße", "Σίσυφος", "ΣΊΣΥΦΟΣ"):
        assert homes.count_search_hits(home, text), text


def test_knowledge_graph_omits_duplicate_links_and_links_without_a_target() -> None:
    """KNOW-1."""
    insight = Insight(text="x", supersedes=("a" * 26, "a" * 26), derived_from=("b" * 26,))
    assert extract_edges(make_item(ME, 1, insight)) == (
        ("supersedes", "a" * 26),
        ("derived-from", "b" * 26),
    )
    assert extract_edges(make_item(ME, 1, Endorsement())) == ()


@pytest.mark.parametrize(("a", "b"), [(1, 1), (2, 5), (7, 3), (40, 30), (300, 400)])
def test_beta_cdf_matches_binomial_tail(a: int, b: int) -> None:
    """REP-1: I_x(a, b) is the probability of at least a successes in a + b - 1 trials."""
    n = a + b - 1
    for x in (0.01, 0.2, 0.5, 0.77, 0.99):
        exact = sum(comb(n, j) * x**j * (1 - x) ** (n - j) for j in range(a, n + 1))
        assert beta_cdf(x, a, b) == pytest.approx(exact, abs=1e-11)
    assert beta_cdf(beta_quantile(0.05, a, b), a, b) == pytest.approx(0.05, abs=1e-9)
    assert (beta_cdf(0, a, b), beta_cdf(1, a, b)) == (0, 1)
