"""Tests for the full-text index of knowledge: matching, filters, fairness and erasure."""

from __future__ import annotations

from contextlib import AbstractContextManager
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.home.storage import Home, create_home, open_home
from peer.home.storage.nodes import SEARCHABLE_KINDS
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.storage import index as knowledge_index
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter
from soma_protocol.messages import (
    Body,
    Dispute,
    Endorsement,
    Insight,
    Item,
    ItemHead,
    Question,
    build_item,
)
from soma_protocol.words import split_query
from tests.support.network import SeededEntropy

SCOUT = "scout@lab.eu"
SMITH = "smith@lab.eu"
REMOTE_AUTHOR = "scout@lab.us"
LOCAL_ADDRESS = "core@lab.eu"


def add_item(
    home: Home, number: int, body: Body, author: str = SCOUT, re: str | None = None
) -> Item:
    item = build_item(
        ItemHead(author=author, kind=body.kind, salt=f"{number:022}", at=number * 1000, re=re), body
    )
    with home.transaction():
        topics = getattr(body, "topics", ())
        home.nodes.add(item, "all" if number % 5 else LOCAL_ADDRESS, topics, 0)
    return item


def make_home() -> Home:
    return create_home(":memory:", SeededEntropy("recalled").random_bytes)


@pytest.fixture(scope="module")
def indexed_home() -> Home:
    home = make_home()
    texts = (
        "copper conducts heat well",
        "銅は電気を通す",
        "a tin roof conducts the rain away",
        "what conducts best of all metals?",
    )
    for number in range(1, 201):
        body: Body = Insight(
            text=f"{texts[number % 3]} {number}", topics=("metal",) if number % 2 else ("roof",)
        )
        if number % 7 == 0:
            body = Question(text=texts[3], topics=("metal",))
        add_item(home, number, body, (SCOUT, SMITH, REMOTE_AUTHOR)[number % 11 % 3])
    return home


def search_index(
    home: Home, text: str, search_filter: NodeFilter | None = None, max_hits: int = 500
) -> list[int]:
    return list(
        home[KnowledgeIndex].search(split_query(text), search_filter or NodeFilter(), max_hits)
    )


def test_search_matches_any_query_word_and_applies_stemming(indexed_home: Home) -> None:
    """RECALL-3."""
    assert search_index(indexed_home, "conducting zeugma", max_hits=1)
    assert len(search_index(indexed_home, "copper tin")) > len(search_index(indexed_home, "copper"))
    assert search_index(indexed_home, "zeugma") == []


def test_search_finds_cjk_text_by_its_characters(indexed_home: Home) -> None:
    """RECALL-3."""
    row_ids = search_index(indexed_home, "電気", max_hits=1)
    assert "電気" in indexed_home.nodes.get_by_row_ids(row_ids)[row_ids[0]].data.decode()


@pytest.mark.integration
@given(st.text(max_size=60))
def test_arbitrary_query_text_never_causes_a_syntax_error(query: str) -> None:
    """RECALL-3."""
    home = make_home()
    add_item(home, 1, Insight(text='say "copper" OR NEAR(tin) NOT roof* ^ text:copper'))
    search_index(home, query)
    assert search_index(home, f'copper {query}"'[:200])


@pytest.mark.parametrize(
    "query", ['"', "copper AND", "NEAR(", "text:copper", "copper*", "-tin", "^"]
)
def test_fts_operators_in_query_are_treated_as_plain_text(indexed_home: Home, query: str) -> None:
    """RECALL-3."""
    assert bool(search_index(indexed_home, query)) == any(
        word in query for word in ("copper", "tin", "text:cop")
    )


def test_search_filters_return_exactly_the_matching_items(
    indexed_home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Selective filters take a different path through the index, so both are tested."""
    nodes = indexed_home.nodes.get_by_row_ids(range(1, 201))
    topics = indexed_home.nodes.get_topics(range(1, 201))
    filters = [
        (NodeFilter(topic="roof"), lambda row_id: "roof" in topics[row_id]),
        (NodeFilter(author=SMITH), lambda row_id: nodes[row_id].author == SMITH),
        (NodeFilter(kinds=("question",)), lambda row_id: nodes[row_id].kind == "question"),
        (NodeFilter(since_ms=50_000), lambda row_id: nodes[row_id].at >= 50_000),
        (NodeFilter(public=True), lambda row_id: nodes[row_id].audience == "all"),
        (
            NodeFilter(kinds=SEARCHABLE_KINDS, topic="metal", since_ms=10_000, author=SCOUT),
            lambda row_id: (
                "metal" in topics[row_id]
                and nodes[row_id].at >= 10_000
                and nodes[row_id].author == SCOUT
            ),
        ),
    ]
    everything = search_index(indexed_home, "copper conducts tin best")
    assert len(everything) > 100
    for prefilter_limit in (5_000, 3):
        monkeypatch.setattr(knowledge_index, "MAX_PREFILTERED_NODES", prefilter_limit)
        for search_filter, passes in filters:
            expected = [row_id for row_id in everything if passes(row_id)]
            assert expected, search_filter.sql
            assert search_index(indexed_home, "copper conducts tin best", search_filter) == expected
            assert (
                search_index(indexed_home, "copper conducts tin best", search_filter, 3)
                == expected[:3]
            )


def test_search_for_very_common_word_scans_only_the_newest_matches(
    indexed_home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(knowledge_index, "MAX_SCANNED_MATCHES", 20)
    assert len(search_index(indexed_home, "conducts")) == 20
    assert min(search_index(indexed_home, "conducts")) > 150, "the newest matches are returned"
    assert search_index(indexed_home, "conducts best") == search_index(indexed_home, "best"), (
        "the rarer word decides the result"
    )
    assert min(search_index(indexed_home, "conducts", NodeFilter(topic="roof"))) < 20


@pytest.mark.integration
def test_flood_from_one_author_does_not_hide_other_authors_in_search(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """RECALL-6."""
    home = make_home()
    text = "copper conducts, as we measured over weeks on the bench in the old hall " * 3
    wanted = add_item(home, 1, Insight(text=text), SMITH)
    with home.transaction():
        for number in range(2, 4_002):
            item = build_item(
                ItemHead(author=REMOTE_AUTHOR, kind="insight", salt=f"{number:022}", at=number),
                Insight(text="copper"),
            )
            home.nodes.add(item, "all", (), 0)
    for number, witness in enumerate((LOCAL_ADDRESS, SCOUT), 5_001):
        add_item(home, number, Endorsement(), witness, re=wanted.id)
    (node,) = home.nodes.get_many([wanted.id]).values()
    assert node.row_id in search_index(home, "copper conducts", max_hits=20)
    assert home[KnowledgeIndex].search_endorsed(["copper"], NodeFilter(), 1) == [node.row_id]
    assert node.row_id in search_index(
        home, "copper", max_hits=knowledge_index.RESERVED_PLACE_INTERVAL
    )
    assert node.row_id in search_index(
        home, "copper", NodeFilter(public=True), knowledge_index.RESERVED_PLACE_INTERVAL
    )
    monkeypatch.setattr(knowledge_index, "MAX_LOOKBACK_ROWS", 100)
    assert node.row_id not in search_index(home, "copper"), "the scan for other authors is bounded"


def test_search_reserves_a_fifth_of_the_places_for_further_authors() -> None:
    """RECALL-6."""
    home = make_home()
    for number in range(1, 13):
        text = (
            "copper " * (14 - number)
            if number < 9
            else "copper among many other words that stand here"
        )
        add_item(home, number, Insight(text=text + f" {number}"), SCOUT if number < 9 else SMITH)
    row_ids = search_index(home, "copper")
    assert sorted(row_ids[:8]) == [1, 2, 3, 4, 5, 6, 7, 8]
    assert search_index(home, "copper", max_hits=5) == [*row_ids[:4], row_ids[8]]


def test_item_erased_concurrently_is_not_added_to_the_index(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RECALL-1."""
    path = str(tmp_path / "home.db")
    home = create_home(path, SeededEntropy("erased").random_bytes)
    add_item(home, 1, Insight(text="a mirror shines"))
    search_index(home, "mirror")
    item = add_item(home, 2, Insight(text="the vault is behind the mirror"))
    atomic = home.db.atomic

    def erased_first() -> AbstractContextManager[None]:
        monkeypatch.undo()
        other = open_home(path)
        with other.transaction():
            other.nodes.erase(SCOUT, item.id, lambda data: data)
        other.close()
        return atomic()

    monkeypatch.setattr(home.db, "atomic", erased_first)
    assert search_index(home, "mirror") == [1]
    assert home.db.read("SELECT count(*) FROM knowledge_fts WHERE knowledge_fts MATCH 'vault'") == [
        (0,)
    ]


def test_too_common_words_affect_the_order_on_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(knowledge_index, "MAX_SCANNED_MATCHES", 5)
    home = make_home()
    texts = ["copper wire", "copper roof", *["thin wire"] * 5, *["something else"] * 20]
    for number, text in enumerate(texts, 1):
        add_item(home, number, Insight(text=text))
    index = home[KnowledgeIndex]
    assert list(index.search(["copper", "wire"], NodeFilter(), 10)) == [2, 1]
    corpus = index.select_corpus([home.nodes.get_by_row_ids([1])[1].author])
    frequencies = index.count_insights_with(["copper", "wire"], corpus)
    assert index.search_insights(frequencies, corpus, NodeFilter(), 10) == [1, 2]


def test_long_query_counts_rare_words_and_estimates_common_ones() -> None:
    home = make_home()
    for number in range(1, 121):
        add_item(home, number, Insight(text="copper" if number == 1 else f"wire{number % 2}"))
    index = home[KnowledgeIndex]
    corpus = index.select_corpus([home.nodes.get_by_row_ids([1])[1].author])
    frequencies = index.count_insights_with(["copper", "wire0", *["tin"] * 2_000], corpus)
    assert frequencies == {"copper": 1, "wire0": 60, "tin": 0}


def test_endorsements_and_disputes_are_not_indexed_for_search() -> None:
    """KNOW-7."""
    home = make_home()
    insight = add_item(home, 1, Insight(text="copper conducts"))
    add_item(home, 2, Dispute(reason="zinc conducts better"), SMITH, re=insight.id)
    add_item(home, 3, Endorsement(), REMOTE_AUTHOR, re=insight.id)
    assert search_index(home, "zinc conducts") == [1]
    assert home[KnowledgeIndex].list_newest(NodeFilter(), 10) == [1]
    assert home[KnowledgeIndex].count(NodeFilter()) == 1
    changes = home.db.get_change_stamp("knowledge_fts")
    home[KnowledgeIndex].update()
    assert home.db.get_change_stamp("knowledge_fts") == changes, "nothing is new"


def test_postings_have_the_items_of_each_word(indexed_home: Home) -> None:
    words = ["conducting", "tin", "銅"]
    postings, _ = indexed_home[KnowledgeIndex].list_postings(words, NodeFilter())
    assert [postings[word] & {1, 2, 3} for word in words] == [{2, 3}, {2}, {1}]


def test_erasing_an_item_removes_its_words_from_the_index() -> None:
    """RECALL-1."""
    home = make_home()
    item = add_item(home, 1, Insight(text="the vault is behind the mirror"))
    add_item(home, 2, Insight(text="a mirror shines"))
    assert search_index(home, "vault mirror") == [1, 2]
    with home.transaction():
        home.nodes.erase(SCOUT, item.id, lambda data: data)
    assert search_index(home, "vault mirror") == [2]
    rows = home.db.read("SELECT count(*) FROM knowledge_fts WHERE knowledge_fts MATCH 'vault'")
    assert rows == [(0,)]


@pytest.mark.integration
@given(
    st.lists(
        st.tuples(
            st.sampled_from((LOCAL_ADDRESS, SCOUT, SMITH)),
            st.integers(0, 5),
            st.booleans(),
            st.sampled_from((SCOUT, SMITH, REMOTE_AUTHOR)),
        ),
        max_size=12,
    )
)
def test_trust_in_an_author_equals_the_expected_value_of_its_reputation(
    opinions: list[tuple[str, int, bool, str]],
) -> None:

    home = make_home()
    insights = [
        add_item(
            home,
            number,
            Insight(text=f"insight {number}"),
            (SCOUT, SMITH, REMOTE_AUTHOR)[number % 3],
        )
        for number in range(1, 7)
    ]
    for number, (witness, insight_index, good, offender) in enumerate(opinions):
        body = Endorsement() if good else Dispute(reason="no")
        add_item(home, 100 + number, body, witness, re=insights[insight_index].id)
        with home.transaction():
            if number % 4 == 3:
                home.misbehaviour.add(offender, "fork", f"key {number}", b"", 1)
    beliefs = Beliefs(home, LOCAL_ADDRESS, 86_400_000)
    for author in (SCOUT, SMITH, REMOTE_AUTHOR, "stranger@lab.eu"):
        assert beliefs.get_trust(author) == beliefs.get_reputation(author).expectation
    assert beliefs.get_trust(LOCAL_ADDRESS) == 1.0
